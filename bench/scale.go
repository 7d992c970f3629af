package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"qserver/bench/client"
)

// A scaleOperation is an operation that the scale scenario measures.
type scaleOperation struct {
	kind, name       string
	consumesMessages bool
	do               operation
}

// scaleOperations lists the operations in the order in which they are measured. -ops selects them by kind.
var scaleOperations = []scaleOperation{
	{kind: "set", name: "set", do: enqueueOne},
	{kind: "take", name: "get+delete", consumesMessages: true, do: getDelete},
	{kind: "lease", name: "leased get+delete", consumesMessages: true, do: leaseAck},
	{kind: "chain", name: "close/open", consumesMessages: true, do: ackAndGetOne},
	{kind: "prefetch", name: "prefetched", consumesMessages: true, do: takePrefetched},
	{kind: "noreply", name: "noreply set", do: enqueueNoreplyBatch},
	{kind: "meta", name: "set, pipelined meta", do: metaSet},
	{kind: "meta", name: "get+delete, pipelined meta", consumesMessages: true, do: metaTake},
}

var scale = scenario{
	name:    "scale",
	title:   "set, get+delete, close/open, noreply and meta by connections and size of bodies, with ratios",
	servers: "peers",
	seconds: 0.1,
	rounds:  15,
	about: `For each size of bodies and number of connections the servers are measured in short turns, A B C C B A, one operation
after the other. Each connection stores or takes as fast as the server responds. close/open acks a message and takes the next
in one round trip; noreply is a stream with a version command after some hundred messages; meta are batches of 64 quiet
commands. To compare with another build: -before PATH -servers qserver/never,qserver/enqueue. For every combination: -connections
1,8,64,512 -sizes 200,4096,65536 -ops all.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var connections, sizes []int
		var ops []string
		parsedVar(fs, &connections, "connections", "1,8,64", "numbers of connections", listOf(positive))
		parsedVar(fs, &sizes, "sizes", "200", "bytes of a body, comma separated", listOf(parseBodySize))
		parsedVar(fs, &ops, "ops", "set,take,chain",
			"what to measure: set, take (get+delete), lease (the same with a lease and a receipt), "+
				"chain (close/open), prefetch (batches of gets and acks), noreply, meta; or all",
			listOf(oneOf("set", "take", "lease", "chain", "prefetch", "noreply", "meta", "all")))
		var prefetch int
		positiveVar(fs, &prefetch, "prefetch", client.Prefetch,
			"the most unacked messages of a consumer: always on RabbitMQ, and with -ops prefetch on qserver")
		shared := fs.Bool("shared", false, "all connections share one queue")
		limit := fs.Int("max-deliveries", 0, "the setting max_deliveries of all queues, but not with -before; 0: none")

		return func(ctx context.Context, e *env) error {
			options := loadOptions{queue: "bench"}
			what := "a queue each"
			if *shared {
				options.layout = oneQueue
				what = "one queue"
			}

			all, err := e.targets(nil)
			if err != nil {
				return err
			}
			for i := range all {
				all[i].maxUnacked = prefetch
			}

			table := e.newComparison(all, fmt.Sprintf("%s, %d rounds", what, e.rounds))
			table.addCPUTables(e, what)

			for _, bytes := range sizes {
				options.msg = newMessage(bytes)
				for _, n := range connections {
					err := e.withLoads(ctx, all, n, options, func(loads []*load) error {
						if err := applyDeliveryLimit(ctx, loads, *limit); err != nil {
							return err
						}
						return measureScaleOperations(ctx, e, table, loads, ops)
					})
					if err != nil {
						return fmt.Errorf("%d connections, %d bytes: %w", n, bytes, err)
					}
				}
			}

			table.noteBuildSummary(e)
			return nil
		}
	},
}

// applyDeliveryLimit sets max_deliveries, if limit is positive, on each qserver except the -before build.
func applyDeliveryLimit(ctx context.Context, loads []*load, limit int) error {
	if limit <= 0 {
		return nil
	}

	for _, l := range loads {
		if !l.isQserver || strings.HasPrefix(l.name, beforePrefix) {
			continue
		}

		if err := l.limitDeliveries(ctx, limit); err != nil {
			return err
		}
	}
	return nil
}

// measureScaleOperations measures the operations that ops selects, and adds each server's rates and CPU times to table.
// loads has one element per server, all with the same number of connections and size of bodies.
func measureScaleOperations(ctx context.Context, e *env, table *comparison, loads []*load, ops []string) error {
	connections := len(loads[0].sessions)
	bodyBytes := len(loads[0].msg.body)

	for _, op := range scaleOperations {
		selected := slices.Contains(ops, op.kind) || slices.Contains(ops, "all")
		if !selected {
			continue
		}

		rates, cpu, err := op.measureRounds(ctx, e, loads)
		if err != nil {
			return fmt.Errorf("%s: %w", op.name, err)
		}

		table.add(op.name, bodyBytes, connections, rates)
		table.addCPU(op.name, bodyBytes, connections, cpu)
	}
	return nil
}

// measureRounds measures the operation on each load, of which there is one per server. It returns the rates and the CPU
// times per operation, by server and round. A server that cannot run the operation gets no results.
func (op scaleOperation) measureRounds(
	ctx context.Context, e *env, loads []*load,
) (rates [][]rate, cpuTimes [][]microseconds, err error) {
	connections := len(loads[0].sessions)
	bodyBytes := len(loads[0].msg.body)
	rates = make([][]rate, len(loads))
	cpuTimes = make([][]microseconds, len(loads))

	err = inRounds(e.rounds, loads, func(i int, l *load) error {
		if !l.can(op.kind) {
			return nil
		}

		perSecond, err := l.measure(ctx, e, op.consumesMessages, op.do)
		if errors.Is(err, errWindowTooShort) {
			e.note("%s, %s, %d connections, %d bytes: a turn is left out, %v",
				l.name, op.name, connections, bodyBytes, err)
			return nil
		}
		if err != nil {
			return err
		}

		rates[i] = append(rates[i], perSecond)
		if l.cpuPerOperation > 0 {
			cpuTimes[i] = append(cpuTimes[i], l.cpuPerOperation)
		}
		return nil
	})
	return rates, cpuTimes, err
}
