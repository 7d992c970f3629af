package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// A pair is two servers to compare, usually with the same fsync guarantee. targetRatios holds the goals for the ratio
// of ours to theirs, with 200-byte bodies on two cores. Its keys are an operation with a connection count ("set 64"),
// an operation, or "" for all.
type pair struct {
	ours, theirs string
	targetRatios map[string]string
}

var pairs = []pair{
	{"qserver/never", "memcached", map[string]string{"set 1": "1.6", "set 8": "0.85", "set 64": "0.85",
		"get+delete 1": "1.6", "get+delete 8": "0.95", "get+delete 64": "0.95", "noreply set": "none: memcached overwrites one key"}},
	{"qserver/enqueue", "memcached", map[string]string{"set 64": "0.6", "get+delete 64": "0.9"}},
	{"qserver/enqueue", "redis/always", map[string]string{"set 1": "1.1", "set 8": "1.3", "set 64": "1.3", "fill 4": "1.4", "drain 4": "2.5", "jobs 32": "1.6"}},
	{"qserver/enqueue+tls", "redis/always+tls", map[string]string{"set 64": "1"}},
	{"qserver/enqueue+tls", "valkey/always+tls", nil},
	{"qserver/enqueue", "valkey/always", nil},
	{"qserver/enqueue", "rabbitmq/quorum", nil},
	{"qserver/never", "memcached/each", map[string]string{"noreply set": "1"}},
	{"qserver/interval=50ms", "beanstalkd/50ms", map[string]string{"": "above 1"}},
	{"qserver/interval=1s", "redis/everysec", map[string]string{"": "above 1"}},
	{"qserver/interval=1s", "valkey/everysec", nil},
	{"qserver/interval=1s", "jetstream/default", map[string]string{"": "3"}},
	{"qserver/always", "beanstalkd/each", map[string]string{"set 64": "8", "get+delete 64": "8", "": "above 1"}},
	{"qserver/always", "redis/always", map[string]string{"": "above 1"}},
	{"qserver/always", "valkey/always", nil},
	{"qserver/always", "rabbitmq/quorum", nil},
	{"qserver/always", "jetstream/always", map[string]string{"": "3"}},
	{"3xqserver/enqueue", "qserver/enqueue", map[string]string{"set 64": "0.45", "set 256": "0.55", "get+delete 64": "0.7"}},
	{"3xqserver/enqueue", "3xredis/always", nil},
	{"3xqserver/enqueue", "3xvalkey/always", nil},
	{"3xqserver/enqueue", "3xrabbitmq/quorum", nil},
}

// targetRatio returns the most specific target ratio for an operation as text, or nil if there is none.
func (p pair) targetRatio(operation string, bytes, connections int) any {
	const standardBodySize = 200 // Targets exist only for this size.
	if bytes != standardBodySize {
		return nil
	}

	const anyOperation = ""
	exactWorkload := fmt.Sprint(operation, " ", connections) // such as "set 64"
	for _, key := range []string{exactWorkload, operation, anyOperation} {
		if text := p.targetRatios[key]; text != "" {
			return text
		}
	}
	return nil
}

// A comparison reports each server's rates, and the round-by-round ratios between paired servers.
type comparison struct {
	targets        []target
	pairs          []pair
	rates, ratios  *table
	cpu, cpuRatios *table           // set by addCPUTables
	ratiosToBefore map[string]ratio // median ratio of this build to the -before build, by workload
}

var rateColumns = []string{"operation", "bytes", "connections", "server", "a second"}

// pairUp decides which of the servers are compared with each other. It returns a comparison that has these pairs, but
// no tables yet.
func (e *env) pairUp(targets []target) *comparison {
	compared := &comparison{targets: targets, ratiosToBefore: make(map[string]ratio)}
	if e.against != "" {
		compared.pairs = compared.pairsAgainst(e.against)
		return compared
	}

	for _, t := range targets {
		compared.pairs = append(compared.pairs, compared.defaultPairs(t)...)
		if t.isQserver {
			compared.pairs = append(compared.pairs, compared.qserverPairs(t)...)
		}
	}
	return compared
}

// pairsAgainst pairs every other server with the named one, if that is measured.
func (c *comparison) pairsAgainst(name string) (found []pair) {
	if !c.isMeasured(name) {
		return nil
	}

	for _, t := range c.targets {
		if t.name != name {
			found = append(found, pair{ours: t.name, theirs: name})
		}
	}
	return found
}

// defaultPairs pairs t with the measured servers that pairs lists for it, and with itself without its last modifier.
func (c *comparison) defaultPairs(t target) (found []pair) {
	for _, listed := range pairs {
		if t.name == listed.ours && c.isMeasured(listed.theirs) {
			found = append(found, listed)
		}
	}

	// Show what a modifier costs: compare "qserver/enqueue+tls" with "qserver/enqueue", for example.
	if lastPlus := strings.LastIndex(t.name, "+"); lastPlus >= 0 && c.isMeasured(t.name[:lastPlus]) {
		found = append(found, pair{ours: t.name, theirs: t.name[:lastPlus]})
	}
	return found
}

// qserverPairs pairs the qserver t with every -target, and with its own -before build.
func (c *comparison) qserverPairs(t target) (found []pair) {
	for _, other := range c.targets {
		isExternal := other.externalSpec != ""
		isEarlierBuild := other.name == beforePrefix+t.name
		if isExternal || isEarlierBuild {
			found = append(found, pair{ours: t.name, theirs: other.name})
		}
	}
	return found
}

// isMeasured reports whether the named server takes part in the comparison.
func (c *comparison) isMeasured(name string) bool {
	return slices.ContainsFunc(c.targets, func(t target) bool { return t.name == name })
}

// newComparison pairs up the servers. It adds an empty table for their rates to the report and, if there are pairs, one
// for their ratios.
func (e *env) newComparison(targets []target, caption string) *comparison {
	compared := e.pairUp(targets)
	compared.rates = e.table(caption+": operations per second", rateColumns...)
	if len(compared.pairs) > 0 {
		compared.ratios = e.table(caption+": ratios by round",
			"operation", "bytes", "connections", "server", "against", "ratio", "aim")
	}
	return compared
}

// add reports one workload: a row with each server's rate, and a row with the ratio of each pair of servers.
// ratesByServer[i] holds the rates of c.targets[i], by round. A server without any is left out.
func (c *comparison) add(operation string, bytes, connections int, ratesByServer [][]rate) {
	ratesByName := make(map[string][]rate)
	for i, rounds := range ratesByServer {
		if len(rounds) > 0 {
			ratesByName[c.targets[i].name] = rounds
			c.rates.row(operation, count(bytes), count(connections), c.targets[i].name, spreadOf(rounds))
		}
	}

	for _, pair := range c.pairs {
		ours := ratesByName[pair.ours]
		theirs := ratesByName[pair.theirs]
		if ours == nil || theirs == nil {
			continue
		}

		measured := ratios(ours, theirs)
		goal := pair.targetRatio(operation, bytes, connections)
		c.ratios.row(operation, count(bytes), count(connections), pair.ours, pair.theirs, measured, goal)

		// Comparisons with an earlier build of qserver also go into the summary.
		if strings.HasPrefix(pair.theirs, beforePrefix) {
			workload := fmt.Sprintf("%s, %s, %d connections, %d bytes", pair.ours, operation, connections, bytes)
			c.ratiosToBefore[workload] = measured.Median
		}
	}
}

// microseconds is a CPU time per operation.
type microseconds float64

func (m microseconds) String() string { return fmt.Sprintf("%.1f", float64(m)) }

var cpuColumns = []string{"operation", "bytes", "connections", "server", "µs"}

// addCPUTables adds empty tables for the servers' CPU time and its ratios to the report. addCPU fills them.
func (c *comparison) addCPUTables(e *env, caption string) {
	c.cpu = e.table(caption+": server CPU time per operation, µs", cpuColumns...)
	if len(c.pairs) > 0 {
		c.cpuRatios = e.table(caption+": ratios of CPU time by round",
			"operation", "bytes", "connections", "server", "against", "ratio")
	}
}

// addCPU reports the CPU time per operation in one workload: a row for each server, and a row with the ratio of each
// pair of servers. timesByServer[i] holds the times of c.targets[i], by round. A server without any is left out.
func (c *comparison) addCPU(operation string, bytes, connections int, timesByServer [][]microseconds) {
	timesByName := make(map[string][]microseconds)
	for i, rounds := range timesByServer {
		if len(rounds) > 0 {
			timesByName[c.targets[i].name] = rounds
			c.cpu.row(operation, count(bytes), count(connections), c.targets[i].name, spreadOf(rounds))
		}
	}

	for _, pair := range c.pairs {
		ours := timesByName[pair.ours]
		theirs := timesByName[pair.theirs]
		if ours != nil && theirs != nil {
			c.cpuRatios.row(operation, count(bytes), count(connections), pair.ours, pair.theirs, ratios(ours, theirs))
		}
	}
}

// noteBuildSummary notes how this build compares with the -before build over all workloads.
func (c *comparison) noteBuildSummary(e *env) {
	if len(c.ratiosToBefore) == 0 {
		return
	}

	var medians []ratio
	var regressions []string
	for workload, median := range c.ratiosToBefore {
		medians = append(medians, median)
		if median < 0.9 {
			regressions = append(regressions, fmt.Sprintf("%v %s", median, workload))
		}
	}

	overall := spreadOf(medians)
	e.note("this build against the one before, %d cells: median %v, lowest %v, highest %v",
		len(medians), overall.Median, overall.Min, overall.Max)

	slices.SortFunc(regressions, cmp.Compare)
	for _, regression := range regressions {
		e.note("under 0.9: %s", regression)
	}
}
