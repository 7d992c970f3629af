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
	largeBodies        bool          // configure the peers to accept bodies above 1 MiB
	rounds             int
	window, warmUpTime time.Duration
	idleCheckTime      time.Duration
}

// newEnv returns the environment for one run of the scenario s. It defines on fs the flags that all scenarios share,
// with the defaults of s. Parsing fs then fills in the environment.
func newEnv(fs *flag.FlagSet, s scenario, stderr io.Writer) *env {
	e := &env{stderr: stderr, report: report{Scenario: s.name, Title: s.title}}
	fs.BoolVar(&e.json, "json", false, "print the report as JSON")
	fs.StringVar(&e.sectionsFile, "markdown", "", "also replace the scenario's section in this Markdown `file`")
	fs.StringVar(&e.Section, "section", s.name, "`name` of that section")
	fs.Func("tables", "`numbers` of the tables to write to that section, from 1 and comma separated; all by default", func(list string) (err error) {
		e.published, err = listOf(positive)(list)
		return err
	})

	e.defineServerFlags(fs, s)

	parsedVar(fs, &e.window, "seconds", fmt.Sprint(s.seconds), "length of each measured window", positiveSeconds)
	parsedVar(fs, &e.warmUpTime, "warmup", fmt.Sprint(s.seconds/5), "seconds of load before each window", nonNegativeSeconds)
	parsedVar(fs, &e.rounds, "turns", strconv.Itoa(s.rounds), "number of rounds in which each server is measured", positive)
	fs.DurationVar(&e.idleCheckTime, "idle-check", 300*time.Millisecond, "how long to check that the machine is idle before the run; 0 also ignores steal time")
	return e
}

// defineServerFlags defines the flags that select and configure the servers.
func (e *env) defineServerFlags(fs *flag.FlagSet, s scenario) {
	fs.StringVar(&e.servers, "servers", s.servers, serversUsage)
	fs.Func("target", targetUsage, func(value string) error {
		t, err := parseTarget(value)
		e.externalTargets = append(e.externalTargets, t)
		return err
	})
	fs.StringVar(&e.against, "against", "", "`server` that all others are compared with; by default, each is compared with those that have the same fsync guarantee")
	fs.StringVar(&e.binary, "server", "", "`path` of a qserver binary; built from cmd/qserver if empty")
	fs.StringVar(&e.before, "before", "", "`path` of another build of qserver, which is measured beside this one")
	fs.StringVar(&e.serverFlags, "server-flags", "", "more `flags` for each qserver, separated by spaces")
	fs.StringVar(&e.dir, "dir", os.TempDir(), "`directory` for the servers' data; its file system is measured")
	parsedVar(fs, &e.fsyncDelay, "fsync-delay", s.defaultFsyncDelay.String(), "`time` added to every fsync of every server, as on network block storage; needs strace", parseFsyncDelay)
}

// positiveSeconds is like nonNegativeSeconds, but also rejects 0.
func positiveSeconds(s string) (time.Duration, error) {
	if f, err := strconv.ParseFloat(s, 64); err == nil && f == 0 {
		return 0, errors.New("must be above 0")
	}
	return nonNegativeSeconds(s)
}

// nonNegativeSeconds parses a duration that is written as a number of seconds, such as 0.5.
func nonNegativeSeconds(s string) (time.Duration, error) {
	f, err := strconv.ParseFloat(s, 64)
	if err != nil {
		return 0, err
	}
	if f < 0 {
		return 0, errors.New("must be above 0")
	}
	return time.Duration(f * float64(time.Second)), nil
}

// open creates the run's temporary directory, which the caller must remove. It records the machine and the command
// line in the report.
func (e *env) open(fs *flag.FlagSet, s scenario) (err error) {
	// Fail early if the user has passed -fsync-delay and it cannot work here. A scenario that delays fsyncs by default
	// makes this check later, because the selected measurements may not need the delay.
	scenarioChecksDelay := s.defaultFsyncDelay != 0
	if !scenarioChecksDelay {
		if err := e.checkFsyncDelay(); err != nil {
			return err
		}
	}

	if e.dir, err = os.MkdirTemp(e.dir, "bench-"); err != nil {
		return err
	}

	e.Machine = thisMachine(e.dir)
	e.Command = e.commandToRepeat(fs, s)

	const maxBusyShare = 0.05
	busyShare := measureCPUUse(e.idleCheckTime)
	if busyShare > maxBusyShare {
		e.note("the machine was not idle before the run: %.0f %% of its cores were busy; compare ratios only",
			100*busyShare)
	}
	return nil
}

// commandToRepeat returns the run's command line, without the flags that concern only its output or this machine.
func (e *env) commandToRepeat(fs *flag.FlagSet, s scenario) string {
	var command strings.Builder
	command.WriteString("go run ./bench " + s.name)
	fs.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"json", "markdown", "section", "tables", "server", "dir", "idle-check", "target"}, f.Name) {
			return
		}
		value := f.Value.String()
		if value == "" || strings.Contains(value, " ") {
			value = "'" + value + "'"
		}
		command.WriteString(" -" + f.Name + "=" + value)
	})
	for _, t := range e.externalTargets {
		command.WriteString(" -target " + t.externalSpec)
	}
	return command.String()
}

// qserver returns the path of the server's binary, which is built on the first call unless one was given.
// The first call must not run concurrently with another.
func (e *env) qserver(ctx context.Context) (string, error) {
	if e.binary == "" {
		path := filepath.Join(e.dir, "qserver")
		if err := build(ctx, path); err != nil {
			return "", err
		}
		e.binary = path
	}
	return e.binary, nil
}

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
func fastestOf(times int, do func() error) (least time.Duration, err error) {
	least = time.Hour
	for range times {
		began := time.Now()
		if err := do(); err != nil {
			return 0, err
		}
		least = min(least, time.Since(began))
	}
	return least, nil
}

// parsedFlag is a flag.Value with a custom parser, so that an invalid value is rejected during flag parsing.
type parsedFlag[T any] struct {
	text  string
	value *T
	parse func(string) (T, error)
}

func (f *parsedFlag[T]) String() string { return f.text }

func (f *parsedFlag[T]) Set(s string) (err error) {
	f.text = s
	*f.value, err = f.parse(s)
	return err
}

// parsedVar defines a flag that parse converts. The default value is parsed too, and an invalid one panics.
func parsedVar[T any](fs *flag.FlagSet, p *T, name, value, usage string, parse func(string) (T, error)) {
	f := &parsedFlag[T]{value: p, parse: parse}
	if err := f.Set(value); err != nil {
		panic("default of -" + name + ": " + err.Error())
	}
	fs.Var(f, name, usage)
}

// positiveVar adds a flag that is a whole number above 0.
func positiveVar(fs *flag.FlagSet, p *int, name string, value int, usage string) {
	parsedVar(fs, p, name, strconv.Itoa(value), usage, positive)
}

func positive(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		return 0, errors.New("expected a whole number above 0")
	}
	return n, nil
}

func positiveFloat(s string) (float64, error) {
	f, err := strconv.ParseFloat(s, 64)
	if err != nil || !(f > 0) {
		return 0, errors.New("expected a number above 0")
	}
	return f, nil
}

// oneOf returns a parser that accepts only the given words.
func oneOf(words ...string) func(string) (string, error) {
	return func(s string) (string, error) {
		if !slices.Contains(words, s) {
			return "", fmt.Errorf("%q is not one of %s", s, strings.Join(words, ", "))
		}
		return s, nil
	}
}

// listOf returns a parser for a comma-separated list. An empty string is an empty list.
func listOf[T any](parse func(string) (T, error)) func(string) ([]T, error) {
	return func(s string) (all []T, err error) {
		for word := range strings.SplitSeq(s, ",") {
			if s == "" {
				break
			}
			one, err := parse(strings.TrimSpace(word))
			if err != nil {
				return nil, err
			}
			all = append(all, one)
		}
		return all, nil
	}
}

// withServers starts all servers, calls do, and stops them.
func (e *env) withServers(ctx context.Context, all []target, do func(servers []*server) error, flags ...string) (err error) {
	var servers []*server
	defer func() {
		for _, s := range servers {
			err = errors.Join(err, s.stop())
		}
	}()
	fmt.Fprintf(e.stderr, "%s: %v\n", e.Scenario, all)
	for _, t := range all {
		s, err := t.start(ctx, e, flags...)
		if err != nil {
			return err
		}
		servers = append(servers, s)
	}
	return do(servers)
}

// withEachServer starts each selected server that filter accepts, calls do, and stops it before starting the next.
func (e *env) withEachServer(ctx context.Context, filter func(target) bool, do func(s *server) error, flags ...string) error {
	all, err := e.targets(filter)
	if err != nil {
		return err
	}
	for _, t := range all {
		if err := e.withServers(ctx, []target{t}, func(s []*server) error { return do(s[0]) }, flags...); err != nil {
			return fmt.Errorf("%v: %w", t, err)
		}
	}
	return nil
}

// withLoads starts all servers, opens a load of n sessions on each, and calls do. If that succeeds, it drains and
// verifies the remaining messages. It always stops the servers.
func (e *env) withLoads(ctx context.Context, all []target, n int, o loadOptions, do func(loads []*load) error) error {
	return e.withServers(ctx, all, func(servers []*server) error {
		var loads []*load
		for _, s := range servers {
			l, err := s.openLoad(ctx, n, o)
			if err != nil {
				return fmt.Errorf("%v: %w", s, err)
			}
			defer l.close()
			loads = append(loads, l)
		}

		if err := do(loads); err != nil {
			return err
		}

		for _, l := range loads {
			if err := l.drainAndCheck(ctx); err != nil {
				return fmt.Errorf("%v: %w", l, err)
			}
		}
		return nil
	})
}

// inRounds calls do for every element once per round, and reverses the order after each round: A B C, C B A, A B C.
// It stops at the first error.
func inRounds[T any](rounds int, all []T, do func(i int, one T) error) error {
	for round := range rounds {
		for i := range all {
			if round%2 == 1 {
				i = len(all) - 1 - i
			}
			if err := do(i, all[i]); err != nil {
				return fmt.Errorf("%v, turn %d: %w", all[i], round+1, err)
			}
		}
	}
	return nil
}

// thisMachine describes the machine for the report. As a side effect, it raises the open-file limit of this process
// and its future children to the hard limit.
func thisMachine(dir string) string {
	raiseOpenFileLimit()

	words := []string{fmt.Sprintf("%d cores", runtime.NumCPU())}
	if info, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		_, rest, _ := strings.Cut(string(info), "model name")
		model, _, _ := strings.Cut(rest, "\n")
		words = append(words, strings.TrimLeft(model, "\t :"))
	}

	kernel, _, _ := strings.Cut(firstLineOf("uname", "-r"), "-")
	words = append(words, runtime.GOOS+"/"+runtime.GOARCH+" "+kernel)
	if runtime.GOOS == "linux" {
		words = append(words, firstLineOf("findmnt", "-n", "-o", "FSTYPE", "-T", dir))
	}
	return strings.Join(append(words, runtime.Version()), ", ")
}

func raiseOpenFileLimit() {
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil {
		files.Cur = files.Max
		unix.Setrlimit(unix.RLIMIT_NOFILE, &files)
	}
}

// firstLineOf runs a command and returns the first line of its output, if any.
func firstLineOf(command string, args ...string) string {
	out, _ := exec.Command(command, args...).Output()
	line, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimSpace(line)
}
