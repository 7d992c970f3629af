package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// env is the environment of one scenario run: the common flags, a temporary directory and the report.
type env struct {
	report
	stderr io.Writer
	dir    string // temporary directory of this run

	json               bool
	sectionsFile       string
	servers            string
	externalTargets    []target // servers named by -target
	against            string
	binary             string // path of qserver
	before             string // path of another qserver build to compare with
	serverFlags        string
	fsyncDelay         time.Duration // added to each fsync of the servers that are started from now on
	linkDelay          time.Duration // added to each round trip between the nodes of a cluster
	largeBodies        bool          // configure the peers to accept bodies above 1 MiB
	rounds             int
	window, warmUpTime time.Duration
	idleCheckTime      time.Duration
}

// newEnv returns the environment for one run of the chosen scenario. It defines on fs the flags that all scenarios
// share, with that scenario's defaults. Parsing fs then fills in the environment.
func newEnv(fs *flag.FlagSet, chosen scenario, stderr io.Writer) *env {
	e := &env{stderr: stderr, Scenario: chosen.name, Title: chosen.title}

	fs.BoolVar(&e.json, "json", false, "print the report as JSON")
	fs.StringVar(&e.sectionsFile, "markdown", "", "also replace the scenario's section in this Markdown `file`")
	fs.StringVar(&e.Section, "section", chosen.name, "`name` of that section")

	const tablesUsage = "`numbers` of the tables to write to that section, from 1 and comma separated; all by default"
	fs.Func("tables", tablesUsage, func(list string) (err error) {
		e.published, err = listOf(positive)(list)
		return err
	})

	e.defineServerFlags(fs, chosen)

	parsedVar(fs, &e.window, "seconds", fmt.Sprint(chosen.seconds), "length of each measured window", positiveSeconds)
	parsedVar(fs, &e.warmUpTime, "warmup", fmt.Sprint(chosen.seconds/5),
		"seconds of load before each window", nonNegativeSeconds)
	parsedVar(fs, &e.rounds, "turns", strconv.Itoa(chosen.rounds),
		"number of rounds in which each server is measured", positive)
	fs.DurationVar(&e.idleCheckTime, "idle-check", 300*time.Millisecond,
		"how long to check that the machine is idle before the run; 0 also ignores steal time")
	return e
}

// defineServerFlags defines the flags that select and configure the servers.
func (e *env) defineServerFlags(fs *flag.FlagSet, chosen scenario) {
	fs.StringVar(&e.servers, "servers", chosen.servers, serversUsage)
	fs.Func("target", targetUsage, func(value string) error {
		external, err := parseTarget(value)
		e.externalTargets = append(e.externalTargets, external)
		return err
	})
	fs.StringVar(&e.against, "against", "", "`server` that all others are compared with; "+
		"by default, each is compared with those that have the same fsync guarantee")

	fs.StringVar(&e.binary, "server", "", "`path` of a qserver binary; built from cmd/qserver if empty")
	fs.StringVar(&e.before, "before", "", "`path` of another build of qserver, which is measured beside this one")
	fs.StringVar(&e.serverFlags, "server-flags", "", "more `flags` for each qserver, separated by spaces")

	fs.StringVar(&e.dir, "dir", os.TempDir(), "`directory` for the servers' data; its file system is measured")
	parsedVar(fs, &e.fsyncDelay, "fsync-delay", chosen.defaultFsyncDelay.String(),
		"`time` added to every fsync of every server, as on network block storage; needs strace", parseFsyncDelay)
}

// positiveSeconds parses a duration that is written as a number of seconds above 0, such as 0.5.
func positiveSeconds(text string) (time.Duration, error) {
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds == 0 {
		return 0, errors.New("must be above 0")
	}

	return nonNegativeSeconds(text) // This rejects malformed and negative numbers.
}

// nonNegativeSeconds parses a duration that is written as a number of seconds, such as 0.5.
func nonNegativeSeconds(text string) (time.Duration, error) {
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0, err
	}
	if seconds < 0 {
		return 0, errors.New("must be above 0")
	}

	return time.Duration(seconds * float64(time.Second)), nil
}

// open creates the run's temporary directory, which the caller must remove. It records the machine and the command
// line in the report.
func (e *env) open(fs *flag.FlagSet, chosen scenario) (err error) {
	// Fail early if the user has passed -fsync-delay and it cannot work here. A scenario that delays fsyncs by default
	// makes this check later, because the selected measurements may not need the delay.
	scenarioChecksDelay := chosen.defaultFsyncDelay != 0
	if !scenarioChecksDelay {
		if err := e.checkFsyncDelay(); err != nil {
			return err
		}
	}

	if e.dir, err = os.MkdirTemp(e.dir, "bench-"); err != nil {
		return err
	}

	e.Machine = thisMachine(e.dir)
	e.Command = e.commandToRepeat(fs, chosen)

	const maxBusyShare = 0.05
	busyShare := measureCPUUse(e.idleCheckTime)
	if busyShare > maxBusyShare {
		e.note("the machine was not idle before the run: %.0f %% of its cores were busy; compare ratios only",
			100*busyShare)
	}
	return nil
}

// commandToRepeat returns the run's command line, without the flags that concern only its output or this machine.
func (e *env) commandToRepeat(fs *flag.FlagSet, chosen scenario) string {
	var command strings.Builder
	command.WriteString("go run ./bench " + chosen.name)

	omitted := []string{"json", "markdown", "section", "tables", "server", "dir", "idle-check", "target"}
	fs.Visit(func(option *flag.Flag) {
		if slices.Contains(omitted, option.Name) {
			return
		}

		value := option.Value.String()
		if value == "" || strings.Contains(value, " ") {
			value = "'" + value + "'"
		}
		command.WriteString(" -" + option.Name + "=" + value)
	})

	// -target can be repeated, and its flag does not keep the values.
	for _, external := range e.externalTargets {
		command.WriteString(" -target " + external.externalSpec)
	}
	return command.String()
}

// qserver returns the path of the server's binary, which is built on the first call unless one was given.
// The first call must not run concurrently with another.
func (e *env) qserver(ctx context.Context) (string, error) {
	if e.binary != "" {
		return e.binary, nil
	}

	path := filepath.Join(e.dir, "qserver")
	if err := build(ctx, path); err != nil {
		return "", err
	}

	e.binary = path
	return e.binary, nil
}

// build compiles qserver into a binary at path. It passes flags to "go build".
func build(ctx context.Context, path string, flags ...string) error {
	args := slices.Concat([]string{"build"}, flags, []string{"-o", path, "qserver/cmd/qserver"})
	out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("build qserver: %w\n%s", err, out)
	}
	return nil
}

// sleep waits for d. If ctx is canceled first, it returns the cause.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// fastestOf calls do the given number of times, and returns the duration of the fastest call.
func fastestOf(times int, do func() error) (fastest time.Duration, err error) {
	fastest = time.Hour // longer than any call is expected to take
	for range times {
		began := time.Now()
		if err := do(); err != nil {
			return 0, err
		}
		fastest = min(fastest, time.Since(began))
	}
	return fastest, nil
}

// parsedFlag is a flag.Value with a custom parser, so that an invalid value is rejected during flag parsing.
type parsedFlag[T any] struct {
	text  string
	value *T
	parse func(string) (T, error)
}

func (f *parsedFlag[T]) String() string { return f.text }

// Set parses text into the flag's variable, and keeps the text for String.
func (f *parsedFlag[T]) Set(text string) (err error) {
	f.text = text
	*f.value, err = f.parse(text)
	return err
}

// parsedVar defines a flag that parse converts. The default value is parsed too, and an invalid one panics.
func parsedVar[T any](fs *flag.FlagSet, dest *T, name, defaultText, usage string, parse func(string) (T, error)) {
	option := &parsedFlag[T]{value: dest, parse: parse}
	if err := option.Set(defaultText); err != nil {
		panic("default of -" + name + ": " + err.Error())
	}
	fs.Var(option, name, usage)
}

// positiveVar adds a flag that is a whole number above 0.
func positiveVar(fs *flag.FlagSet, dest *int, name string, defaultValue int, usage string) {
	parsedVar(fs, dest, name, strconv.Itoa(defaultValue), usage, positive)
}

// positive parses a whole number above 0.
func positive(text string) (int, error) {
	number, err := strconv.Atoi(text)
	if err != nil || number < 1 {
		return 0, errors.New("expected a whole number above 0")
	}
	return number, nil
}

// positiveFloat parses a number above 0, such as 1.5.
func positiveFloat(text string) (float64, error) {
	number, err := strconv.ParseFloat(text, 64)
	if err != nil || !(number > 0) { // Unlike "<= 0", this also rejects NaN.
		return 0, errors.New("expected a number above 0")
	}
	return number, nil
}

// oneOf returns a parser that accepts only the given words.
func oneOf(words ...string) func(string) (string, error) {
	return func(text string) (string, error) {
		if !slices.Contains(words, text) {
			return "", fmt.Errorf("%q is not one of %s", text, strings.Join(words, ", "))
		}
		return text, nil
	}
}

// listOf returns a parser for a comma-separated list. An empty string is an empty list.
func listOf[T any](parse func(string) (T, error)) func(string) ([]T, error) {
	return func(list string) (values []T, err error) {
		if list == "" {
			return nil, nil
		}

		for word := range strings.SplitSeq(list, ",") {
			value, err := parse(strings.TrimSpace(word))
			if err != nil {
				return nil, err
			}
			values = append(values, value)
		}
		return values, nil
	}
}

// withServers starts all servers, calls do, and stops them.
func (e *env) withServers(
	ctx context.Context, targets []target, do func(servers []*server) error, flags ...string,
) (err error) {
	var servers []*server
	defer func() {
		for _, srv := range servers {
			err = errors.Join(err, srv.stop())
		}
	}()

	fmt.Fprintf(e.stderr, "%s: %v\n", e.Scenario, targets)
	for _, t := range targets {
		srv, err := t.start(ctx, e, flags...)
		if err != nil {
			return err
		}
		servers = append(servers, srv)
	}

	return do(servers)
}

// withEachServer starts each selected server that filter accepts, calls do, and stops it before starting the next.
func (e *env) withEachServer(
	ctx context.Context, filter func(target) bool, do func(srv *server) error, flags ...string,
) error {
	targets, err := e.targets(filter)
	if err != nil {
		return err
	}

	useOnlyServer := func(servers []*server) error { return do(servers[0]) }
	for _, t := range targets {
		if err := e.withServers(ctx, []target{t}, useOnlyServer, flags...); err != nil {
			return fmt.Errorf("%v: %w", t, err)
		}
	}
	return nil
}

// withLoads starts all servers, opens a load of sessionCount sessions on each, and calls do. If that succeeds, it
// drains and verifies the remaining messages. It always stops the servers.
func (e *env) withLoads(
	ctx context.Context, targets []target, sessionCount int, options loadOptions, do func(loads []*load) error,
) error {
	return e.withServers(ctx, targets, func(servers []*server) error {
		var loads []*load
		for _, srv := range servers {
			workload, err := srv.openLoad(ctx, sessionCount, options)
			if err != nil {
				return fmt.Errorf("%v: %w", srv, err)
			}
			defer workload.close()
			loads = append(loads, workload)
		}

		if err := do(loads); err != nil {
			return err
		}

		for _, workload := range loads {
			if err := workload.drainAndCheck(ctx); err != nil {
				return fmt.Errorf("%v: %w", workload, err)
			}
		}
		return nil
	})
}

// inRounds calls do for every element once per round, and reverses the order after each round: A B C, C B A, A B C.
// It stops at the first error.
func inRounds[T any](rounds int, elements []T, do func(i int, one T) error) error {
	for round := range rounds {
		reversed := round%2 == 1
		for i := range elements {
			if reversed {
				i = len(elements) - 1 - i
			}
			if err := do(i, elements[i]); err != nil {
				return fmt.Errorf("%v, turn %d: %w", elements[i], round+1, err)
			}
		}
	}
	return nil
}

// thisMachine describes the machine for the report. As a side effect, it raises the open-file limit of this process
// and its future children to the hard limit.
func thisMachine(dir string) string {
	raiseOpenFileLimit()

	facts := []string{fmt.Sprintf("%d cores", runtime.NumCPU())}
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		// The line looks like "model name\t: AMD EPYC".
		_, rest, _ := strings.Cut(string(info), "model name")
		model, _, _ := strings.Cut(rest, "\n")
		facts = append(facts, strings.TrimLeft(model, "\t :"))
	}

	kernel, _, _ := strings.Cut(firstLineOf("uname", "-r"), "-")
	facts = append(facts, runtime.GOOS+"/"+runtime.GOARCH+" "+kernel)
	if runtime.GOOS == "linux" {
		fileSystem := firstLineOf("findmnt", "-n", "-o", "FSTYPE", "-T", dir)
		facts = append(facts, fileSystem)
	}

	facts = append(facts, runtime.Version())
	return strings.Join(facts, ", ")
}

// raiseOpenFileLimit tries to raise the limit on open files to the hard limit, for scenarios with many connections.
func raiseOpenFileLimit() {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return
	}

	limit.Cur = limit.Max
	unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
}

// firstLineOf runs a command and returns the first line of its output, if any.
func firstLineOf(command string, args ...string) string {
	out, _ := exec.Command(command, args...).Output()
	line, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimSpace(line)
}
