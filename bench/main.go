// Command bench is the load generator. It starts qserver and the installed peers, such as Redis, measures them in
// alternating rounds with the same client, verifies every message that it stored, and prints a report.
//
// A scenario is one experiment, and runs in an env. A target describes a server to measure. A load is a set of
// connections (sessions) to a running server. Start reading at runScenario, and then at a short scenario such as
// pipeline.go.
//
//	go run ./bench [scenario] [flags]
//	go run ./bench -list
//
// README.md has the method and RESULTS.md the results. Each scenario has a file of its name, with its flags, its work and its
// tables. The other files are shared:
//
//	env.go                      common flags; starts servers, and measures them in rounds
//	target.go, competitors.go   the servers to measure, and the competitors' command lines
//	server.go, process.go       running servers, their processes, and their memory and disk usage
//	members.go                  clusters; rabbitmq.go and redis_replicas.go start those of RabbitMQ, Redis and Valkey
//	secure.go                   certificates and logins of the servers with TLS
//	slow_disk.go                a delay for every fsync
//	slow_link.go, node_link.go  a delay for every round trip: of a client, and between a cluster's nodes
//	load.go, session.go         connections to a server, and the messages that they store and take
//	closed_loop.go              sends requests as fast as the server responds
//	open_loop.go                sends requests at a fixed rate
//	message.go                  numbers each message, and checks that each arrives once
//	report.go, compare.go       tables, and ratios between servers
//	markdown.go                 the shorter tables of RESULTS.md
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx, os.Args[1:], os.Stdout, os.Stderr); err != nil {
		if !errors.Is(err, flag.ErrHelp) {
			fmt.Fprintln(os.Stderr, "bench:", err)
		}
		os.Exit(1)
	}
}

// A scenario is one experiment. prepare defines its flags, and returns the function to run once they are parsed.
type scenario struct {
	name  string
	title string // one line
	about string // what is done, for -list
	// The next four fields are the defaults of -servers, -seconds, -turns and -fsync-delay.
	servers           string
	seconds           float64
	rounds            int
	defaultFsyncDelay time.Duration
	prepare           func(fs *flag.FlagSet) func(ctx context.Context, e *env) error
}

// scenarios are in the order in which they are listed.
var scenarios = []scenario{
	blog, scale, commit, pipeline, flow, jobs, claim, payload, ab, shapes, queues, idle, replicate, cluster, powercut, soakScenario,
	workersScenario,
}

// run executes a command line without the program's name, such as "scale -turns 3". The first argument names a scenario
// or another command. Without arguments, it lists the scenarios.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	name := "list"
	if len(args) > 0 {
		name = strings.TrimLeft(args[0], "-") // "-list" means "list".
		args = args[1:]
	}

	switch name {
	case "list", "help", "h":
		listScenarios(stdout)
		return nil
	case "report":
		return runReport(ctx, args, stdout, stderr)
	}

	index := slices.IndexFunc(scenarios, func(candidate scenario) bool { return candidate.name == name })
	if index < 0 {
		return fmt.Errorf("no scenario %q; -list names them", name)
	}
	return runScenario(ctx, scenarios[index], args, stdout, stderr)
}

// listScenarios prints the usage text, with the description and the default flags of every scenario.
func listScenarios(w io.Writer) {
	fmt.Fprint(w, "usage: go run ./bench SCENARIO [flags]; SCENARIO -help has its flags\n\n")

	for _, entry := range scenarios {
		fmt.Fprintf(w, "%s: %s\n", entry.name, entry.title)
		for line := range strings.Lines(strings.TrimSpace(entry.about)) {
			fmt.Fprint(w, "    ", line)
		}
		fmt.Fprintf(w, "\n    default: -servers '%s' -seconds %g -turns %d\n\n",
			entry.servers, entry.seconds, entry.rounds)
	}

	fmt.Fprint(w, "Every message must be received once with its bytes, "+
		"and in order from a queue of the connection's own.\n\n")
	fmt.Fprintln(w, "report: runs the sections of a Markdown file again "+
		"(-markdown bench/RESULTS.md -only scale,commit), with the flags given to all")
}

// runScenario runs a scenario and prints its report. If the scenario fails, it still prints the partial results.
func runScenario(ctx context.Context, chosen scenario, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet("bench "+chosen.name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	e := newEnv(fs, chosen, stderr)
	work := chosen.prepare(fs)

	if err := fs.Parse(args); err != nil {
		return err
	}
	if fs.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}

	if err := e.open(fs, chosen); err != nil {
		return err
	}
	defer os.RemoveAll(e.dir)

	// Note in the report if other virtual machines take much of the CPU time during the run.
	noteSteal := e.watchSteal(readCPUTimes)
	err := work(ctx, e)
	noteSteal()
	if err != nil {
		e.Failure = err.Error()
	}

	succeeded := err == nil
	writeErr := e.write(stdout, succeeded)
	return errors.Join(err, writeErr)
}

// resultFiles hold the published results.
const resultFiles = "bench/RESULTS.md"

// runReport implements "bench report", which measures published results again. Each section of a Markdown file names
// its command in a line "<!-- begin NAME: SCENARIO FLAGS -->", and is replaced by the new results. A section that fails
// does not keep the others from being measured.
func runReport(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet("bench report", flag.ContinueOnError)
	fs.SetOutput(stderr)
	files := fs.String("markdown", resultFiles, "`files` with the sections to replace, comma separated")
	only := fs.String("only", "", "`names` of sections, comma separated; all if empty")
	if err := fs.Parse(args); err != nil {
		return err
	}

	sections, err := selectSections(*files, *only)
	if err != nil {
		return err
	}

	return measureSections(ctx, sections, fs.Args(), stdout, stderr)
}

// measureSections reruns the benchmark behind each section of the Markdown docs, with extraArgs added, which rewrites
// that section's results. It continues after a failed benchmark, and joins the errors.
func measureSections(ctx context.Context, sections []section, extraArgs []string, stdout, stderr io.Writer) error {
	dir, err := os.MkdirTemp("", "bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	// All sections share one qserver binary in dir. Their results modify files that Git tracks, so a second build would
	// be labeled as having uncommitted changes.
	builder := env{dir: dir}

	var errs []error
	for _, section := range sections {
		began := time.Now()
		args, err := builder.sectionArgs(ctx, section, extraArgs) // builds qserver the first time it is needed
		if err != nil {
			return err
		}

		if err := run(ctx, args, stdout, stderr); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", section.name, err))
		}

		fmt.Fprintf(stderr, "section %s took %s\n", section.name, time.Since(began).Round(time.Second))
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(errs...)
}

var serverFlag = regexp.MustCompile(`^--?server(=|$)`)

// sectionArgs returns the command line that measures a section of a Markdown file again. Unless the arguments name a
// qserver binary, it adds the one that e builds.
func (e *env) sectionArgs(ctx context.Context, sect section, extraArgs []string) ([]string, error) {
	args := slices.Concat(sect.args, extraArgs, []string{"-markdown", sect.file, "-section", sect.name})
	if slices.ContainsFunc(args, serverFlag.MatchString) {
		return args, nil
	}

	binary, err := e.qserver(ctx)
	if err != nil {
		return nil, err
	}
	return append(args, "-server", binary), nil
}

// selectSections reads Markdown files and returns the sections that are listed in wantedNames, or all sections if that
// is empty. Both arguments are comma-separated lists.
func selectSections(files, wantedNames string) ([]section, error) {
	var sections []section
	for file := range strings.SplitSeq(files, ",") {
		found, err := readSections(file)
		if err != nil {
			return nil, err
		}
		sections = append(sections, found...)
	}

	wanted := strings.FieldsFunc(wantedNames, func(r rune) bool { return r == ',' })
	for _, name := range wanted {
		exists := slices.ContainsFunc(sections, func(sect section) bool { return sect.name == name })
		if !exists {
			return nil, fmt.Errorf("-only: no section %q in %s", name, files)
		}
	}

	if len(wanted) == 0 {
		return sections, nil
	}
	isUnwanted := func(sect section) bool { return !slices.Contains(wanted, sect.name) }
	return slices.DeleteFunc(sections, isUnwanted), nil
}
