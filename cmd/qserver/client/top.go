package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

func topCommand() cli.Command {
	return cli.Command{
		Name:  "top",
		Usage: "[flags]",
		Short: "monitor problems live",
		Help: `Shows current problems and queues, most severe first, and refreshes every two seconds. Without a
terminal, prints once and exits.

  qserver top

Press q to quit. Sort keys: t trouble, n name, r ready, d dead, a age, i in, o out, w workers.
`,
		Run: top,
	}
}

// sortKeys maps a keystroke to the sort order that it selects.
var sortKeys = map[byte]string{'t': "trouble", 'n': "name", 'r': "ready", 'd': "dead", 'a': "age", 'i': "in", 'o': "out", 'w': "workers"}

const topInterval = 2 * time.Second

// top implements qserver top, which shows a server's problems and queues. On a terminal, it refreshes them until the
// user quits. Otherwise, or with -json, it prints them once.
func top(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := queueFlags("top", `print JSON once: {"summary": {…}, "queues": […]}`, environ)
	sort := flags.String("sort", "trouble|name|ready|dead|age|in|out|workers", "trouble", "initial sort order")
	if _, err := parseQueueArgs(flags, server, args); err != nil {
		return err
	}

	screen := cli.NewScreen(stdout, environ)
	report := fetchTop(ctx, server, *sort)
	if report.err != nil {
		return report.err
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(report)
	}

	stdoutIsTerminal := screen.Width != 0
	interactive := stdoutIsTerminal && term.IsTerminal(int(os.Stdin.Fd()))
	if !interactive {
		return writeTop(screen, server.Admin, &report)
	}
	return runTopDisplay(ctx, server, report, environ, stdout)
}

// topReport is the result of one refresh: the server's responses or an error, and the requested sort order.
type topReport struct {
	Summary json.RawMessage   `json:"summary"`
	Queues  []json.RawMessage `json:"queues"`
	address string            // of the node that responded last
	sort    string
	err     error
}

// fetchTop requests the server's summary and its first queues in the given order. It stores any error in the report.
func fetchTop(ctx context.Context, server *remote.Server, sort string) (report topReport) {
	defer func() { report.address = server.Admin }()

	ctx = remote.ReportingOutages(ctx)
	report.sort = sort
	report.err = server.Send(ctx, http.MethodGet, "/api/v1/summary", nil, &report.Summary)
	if report.err != nil {
		return report
	}

	const maxQueues = 100
	report.Queues, _, report.err = fetchQueues(ctx, server, url.Values{"sort": {sort}}, maxQueues)
	return report
}

// runTopDisplay runs the interactive display of qserver top until the user quits, a signal arrives or ctx is canceled.
// It then restores the terminal.
func runTopDisplay(
	ctx context.Context, server *remote.Server, initial topReport, environ []string, stdout io.Writer,
) error {
	stdin := int(os.Stdin.Fd())
	terminalState, err := term.MakeRaw(stdin)
	if err != nil {
		return fmt.Errorf("top: %w", err)
	}
	defer term.Restore(stdin, terminalState)

	const (
		enterAlternateScreen = "\x1b[?1049h"
		leaveAlternateScreen = "\x1b[?1049l"
		hideCursor           = "\x1b[?25l"
		showCursor           = "\x1b[?25h"
	)
	io.WriteString(stdout, enterAlternateScreen+hideCursor)
	defer io.WriteString(stdout, showCursor+leaveAlternateScreen)

	ctx = remote.WithNotes(ctx, io.Discard) // a note would garble the display, whose headline names the node
	return runTopEventLoop(ctx, server, initial, environ, stdout)
}

// runTopEventLoop redraws the screen after each key, resize and refresh, until it is time to quit.
func runTopEventLoop(
	ctx context.Context, server *remote.Server, initial topReport, environ []string, stdout io.Writer,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stopSignals := make(chan os.Signal, 1)
	resized := make(chan os.Signal, 1)
	signal.Notify(stopSignals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Notify(resized, syscall.SIGWINCH)
	defer signal.Stop(stopSignals)
	defer signal.Stop(resized)

	keys := make(chan byte)
	go readKeys(ctx, os.Stdin, keys)

	refresher := topRefresher{
		server:    server,
		sort:      initial.sort,
		displayed: initial,
		timer:     time.NewTimer(topInterval),
		reports:   make(chan topReport, 1),
	}
	defer refresher.timer.Stop()

	for {
		screen := cli.NewScreen(stdout, environ) // its size may have changed
		if err := drawTop(screen, refresher.displayed.address, &refresher.displayed); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return nil
		case <-stopSignals:
			return nil
		case <-resized: // only redraw
		case <-refresher.timer.C:
			refresher.start(ctx)
		case report := <-refresher.reports:
			refresher.finish(ctx, report)
		case key, inputOpen := <-keys:
			const ctrlC = 3 // in raw mode, Ctrl-C arrives as a byte instead of a signal
			quit := key == 'q' || key == ctrlC
			if !inputOpen || quit {
				return nil
			}
			if sort := sortKeys[key]; sort != "" {
				refresher.sortBy(ctx, sort)
			}
		}
	}
}

// topRefresher keeps the report of qserver top up to date. Refreshes run in the background, one at a time.
type topRefresher struct {
	server    *remote.Server
	sort      string // the order that the user chose last
	displayed topReport
	timer     *time.Timer    // runs only between refreshes
	reports   chan topReport // receives the result of each refresh
}

// start begins a refresh in the current sort order.
func (t *topRefresher) start(ctx context.Context) {
	sort := t.sort // may change during the refresh
	go func() { t.reports <- fetchTop(ctx, t.server, sort) }()
}

// finish records the result of a refresh and schedules the next.
func (t *topRefresher) finish(ctx context.Context, report topReport) {
	if report.err != nil { // keep showing the last successful refresh
		t.displayed.err = report.err
	} else {
		t.displayed = report
	}

	// If the user changed the order during this refresh, fetch again at once.
	if report.sort != t.sort {
		t.start(ctx)
		return
	}
	t.timer.Reset(topInterval)
}

// sortBy changes the sort order, and refreshes as soon as possible.
func (t *topRefresher) sortBy(ctx context.Context, sort string) {
	t.sort = sort
	wasIdle := t.timer.Stop()
	if wasIdle { // otherwise a refresh is in flight, and its response triggers the next
		t.start(ctx)
	}
}

// readKeys sends each typed byte to keys, and closes keys when it returns. A read from a terminal cannot be
// interrupted, so it may stay blocked until the process exits.
func readKeys(ctx context.Context, in io.Reader, keys chan<- byte) {
	defer close(keys)

	var key [1]byte
	for {
		if _, err := in.Read(key[:]); err != nil {
			return
		}

		select {
		case keys <- key[0]:
		case <-ctx.Done():
			return
		}
	}
}

// drawTop repaints the terminal in place with a single write. It omits the lines that do not fit.
func drawTop(screen cli.Screen, address string, report *topReport) error {
	var text bytes.Buffer
	page := screen
	page.Writer = &text
	if err := writeTop(page, address, report); err != nil {
		return err
	}

	lines := strings.Split(strings.TrimSuffix(text.String(), "\n"), "\n")
	keyHelp := "q quit  sort by: t trouble  n name  r ready  d dead  a age  i in  o out  w workers"
	footer := screen.Paint(cli.Faint, cli.Shorten(keyHelp, screen.Width))
	roomAboveFooter := max(screen.Height-1, 1)
	bodyHeight := min(len(lines), roomAboveFooter)
	lines = append(lines[:bodyHeight], footer)

	const (
		cursorHome      = "\x1b[H"
		eraseRestOfLine = "\x1b[K"
		eraseBelow      = "\x1b[J"
	)
	content := strings.Join(lines, eraseRestOfLine+"\r\n")
	_, err := io.WriteString(screen, cursorHome+content+eraseRestOfLine+eraseBelow)
	return err
}

// writeTop prints one screen of qserver top for the server at address: a headline, the current problems, and the table
// of queues.
func writeTop(screen cli.Screen, address string, report *topReport) error {
	var summary apitypes.Summary
	if err := json.Unmarshal(report.Summary, &summary); err != nil {
		return err
	}
	queueRows, err := remote.Decode[apitypes.Queue](report.Queues)
	if err != nil {
		return err
	}

	// Workers that poll are invisible between polls. Add them to both the summary and the rows.
	addPollingWorkers(&summary, queueRows)

	writeTopLine(screen, cli.Bold, topHeadline(address, &summary))
	if report.err != nil {
		writeTopLine(screen, cli.Red, "cannot refresh: "+report.err.Error())
	}
	writeTopProblems(screen, summary.Problems)
	writeTopStoreWaits(screen, &summary)
	if len(summary.Problems) == 0 && len(summary.StoreWaits) == 0 {
		writeTopLine(screen, unstyled, "no problems")
	}

	fmt.Fprintln(screen)
	return newQueueTable(queueRows...).write(screen)
}

const unstyled cli.Style = ""

// writeTopProblems prints each problem in the color of its level.
func writeTopProblems(screen cli.Screen, problems []apitypes.Problem) {
	levelStyles := map[string]cli.Style{apitypes.LevelStop: cli.Red, apitypes.LevelWarn: cli.Yellow}

	for i := range problems {
		problem := &problems[i]
		writeTopLine(screen, levelStyles[problem.Level], wording.Problem(problem))
		if problem.Job != 0 { // one job keeps failing without a delay, so show the command that deals with it
			writeTopLine(screen, unstyled, "  to "+cli.Printable(problem.Advice)+":")
			writeTopLine(screen, unstyled, "    "+cli.Printable(problem.Command))
		}
	}
}

// writeTopStoreWaits prints a line for each queue whose workers wait for a store, unless a problem has said so.
func writeTopStoreWaits(screen cli.Screen, summary *apitypes.Summary) {
	for _, wait := range summary.StoreWaits {
		mentionsWait := func(p apitypes.Problem) bool { return p.QueueEscaped == wait.QueueEscaped && p.StoreWait != nil }
		if !slices.ContainsFunc(summary.Problems, mentionsWait) {
			writeTopLine(screen, cli.Yellow, queueName(wait.QueueEscaped)+": "+wording.StoreWait(&wait.StoreWait))
		}
	}

	if more := summary.MoreStoreWaits; more > 0 {
		text := fmt.Sprintf("workers of %d more %s are waiting for a store", more, cli.Plural(int(more), "queue"))
		writeTopLine(screen, cli.Yellow, text)
	}
}

// writeTopLine prints a line of styled text, shortened to the screen's width.
func writeTopLine(screen cli.Screen, style cli.Style, text string) {
	if screen.Width > 0 {
		text = cli.Shorten(text, screen.Width)
	}
	fmt.Fprintln(screen, screen.Paint(style, text))
}

// topHeadline summarizes all queues of the server at address in one line.
func topHeadline(address string, summary *apitypes.Summary) string {
	failed := ""
	if summary.FailureRate > 0 {
		failed = "; " + wording.Percent(summary.FailureRate) + " failed"
	}

	now := time.UnixMilli(summary.NowMS).Local().Format(time.TimeOnly)
	return fmt.Sprintf("%s at %s: %d %s, %d ready, %d reserved, %d delayed, %d dead; %d %s; %.1f/s in, %.1f/s out%s",
		address, now,
		summary.Queues, cli.Plural(int(summary.Queues), "queue"),
		summary.Ready, summary.Reserved, summary.Delayed, summary.Dead,
		summary.Workers, cli.Plural(summary.Workers, "worker"),
		summary.InPerS, summary.OutPerS, failed)
}

// addPollingWorkers counts at least one worker for each queue that has just delivered a message, as the dashboard's
// charts do. A polling worker whose jobs finish or fail at once is rarely seen holding one. It modifies summary and
// queues.
func addPollingWorkers(summary *apitypes.Summary, queues []apitypes.Queue) {
	const recentMS = 10_000

	for i := range queues {
		q := &queues[i]
		noWorkerSeen := q.ConsumersWaiting+q.ConsumersWorking == 0
		deliveredRecently := summary.NowMS-q.LastTakenMS <= recentMS
		if noWorkerSeen && deliveredRecently {
			q.ConsumersWaiting = 1
			summary.Workers = max(summary.Workers, 1)
		}
	}
}
