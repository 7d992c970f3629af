package server_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"qserver/cmd/qserver/server"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

// startLogged starts a server, and returns a function that reads its log.
func startLogged(t *testing.T) (*servertest.Server, func() string) {
	log, ready, ended := new(harness.Process), make(chan struct{}), make(chan error, 1)
	s := newServer(t, server.Options{Log: slog.New(slog.NewTextHandler(log, nil)), OnReady: func(*server.Server) { close(ready) }}, "-drain", "0s")
	ctx, cancel := context.WithCancel(context.Background())
	go func() { ended <- s.Run(ctx); close(ended) }()
	t.Cleanup(func() { cancel(); must(t, <-ended) })
	select {
	case <-ready:
	case err := <-ended:
		t.Fatal(err)
	}
	return &servertest.Server{Server: s}, log.Output
}

// paste runs a qserver command with the arguments that a shell would give it.
func paste(t *testing.T, command string) {
	out, err := exec.Command("sh", "-c", `qserver() { printf '%s\n' "$@"; }; `+command).Output()
	must(t, err)
	words := strings.Fields(string(out))
	runCommand(t, words[0], words[1:]...)
}

func TestLoggedCommandBuriesSpinningJob(t *testing.T) {
	t.Parallel()
	s, log := startLogged(t)
	workers := []struct{ queue, attempt string }{
		{"mail", "get Q\r\nset Q/fail/delay=0 0 0 4\r\nboom\r\n"},
		{`App\it's"$x"`, "get Q\r\n"}, // a crash
		{"-n", "get Q\r\nget Q/abort\r\n"},
		{"rate=5", "get Q/open\r\nget Q/open\r\n"},
	}
	for _, pattern := range []string{"App*", "rate*"} { // their workers cannot ask for an immediate retry
		runCommand(t, "set", pattern, "backoff=none", "-admin", s.AdminAddr())
	}
	talk := func(queue, commands string) string {
		return harness.TalkTo(t, "tcp", s.Addr(), strings.ReplaceAll(commands, "Q", queue)+"quit\r\n")
	}
	for _, w := range workers {
		talk(w.queue, "set Q 0 0 3\r\nbad\r\n")
	}
	var lines [][]string
	named := regexp.MustCompile(`kind=failing .*job \d has failed \d+ times.* command="(.*)"`)
	harness.Eventually(t, "a log line for each job", func() bool {
		for _, w := range workers {
			talk(w.queue, w.attempt)
		}
		lines = named.FindAllStringSubmatch(log(), -1)
		return len(lines) == len(workers)
	})
	for _, command := range []string{"top", "queue mail"} {
		wantOutput(t, s, command, "job 1 has failed")
		wantOutput(t, s, command, "qserver set mail max_deliveries=5 backoff=double:10s..1h")
	}
	for _, line := range lines {
		if !strings.Contains(line[1], " -admin "+s.AdminAddr()+" ") {
			t.Fatalf("%s would reach another server", line[1])
		}
		paste(t, line[1])
	}
	for _, w := range workers {
		harness.Eventually(t, "a dead letter in "+w.queue, func() bool { return strings.Contains(talk(w.queue, w.attempt+"me Q\r\n"), " dead=1 ") })
		if got := talk(w.queue, "set Q 0 0 4\r\ngood\r\nget Q\r\n"); !strings.Contains(got, "good") {
			t.Errorf("%s does not deliver the next job: %q", w.queue, got)
		}
	}
}

func TestRefusedQuietEnqueuesAreReported(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t, "-sid", "1")
	runCommand(t, "pause", "paused", "-what", "enqueue", "-admin", s.AdminAddr())
	runCommand(t, "set", "full", "max_items=1", "-admin", s.AdminAddr())
	const metric = "qserver_enqueues_refused_total{reason=\"noreply\"} %d\n"
	send := func(s *servertest.Server, request string) { // the connection stays open and never reads
		_, err := io.WriteString(harness.MustDial(t, s.Addr()), request)
		must(t, err)
	}

	// These are expected, answered, no enqueues, or counted under another reason.
	for _, line := range []string{"add q 0 0 1 noreply", "replace none 0 0 1 noreply", "set q/dealy=1 0 0 1", "ms q/dealy=1 1",
		"set q/fail 0 0 1 noreply"} {
		harness.TalkTo(t, "tcp", s.Addr(), strings.Repeat(line+"\r\nx\r\n", 2)+"quit\r\n")
	}
	send(s, strings.Repeat("set full 0 0 1 noreply\r\nx\r\n", 2))
	awaitText(t, s, "/metrics", "qserver_enqueues_refused_total{reason=\"queue_full\"} 1\n")
	awaitText(t, s, "/metrics", fmt.Sprintf(metric, 0))

	for i, request := range []string{
		"set new/dealy=1 0 0 1 noreply\r\nx\r\n",
		"set q/group_limit=1 0 0 1 noreply\r\nx\r\n",
		"add paused 0 0 1 noreply\r\nx\r\n",
		"append q 0 0 1 noreply\r\nx\r\n",
		"set q 0 0 1 noreply\r\ntoo long\r\n",
		"ms q/dealy=1 1 q\r\nx\r\n",
		"\x80\x11\x00\x03\x08\x00\x00\x00\x00\x00\x00\x0c" + strings.Repeat("\x00", 20) + "q/zx", // SETQ
	} {
		send(s, request)
		awaitText(t, s, "/metrics", fmt.Sprintf(metric, i+1))
	}
	wantOutput(t, s, "top", "new: enqueues with noreply were refused")
	wantOutput(t, s, "queue q", "may be lost: 5,")

	slave := servertest.Start(t, slaveOf(s)...)
	for range 5 { // each refusal resets its connection
		send(slave, "set q 0 0 1 noreply\r\nx\r\n")
	}
	awaitText(t, slave, "/metrics", fmt.Sprintf(metric, 5))
	awaitText(t, slave, "/metrics", "qserver_noreply_errors_total 5\n")
	wantOutput(t, slave, "top", "may be lost: 5,")
}

func TestProblemOfWorkerThatNeverAcks(t *testing.T) {
	t.Parallel()
	s := servertest.Start(t)
	harness.TalkTo(t, "tcp", s.Addr(), strings.Repeat("set q 0 0 1 noreply\r\nx\r\n", 1200)+"quit\r\n")
	c := harness.MustDial(t, s.Addr())
	for range 1200 {
		c.WantTaken("q", "x")
	}
	awaitText(t, s, "/api/v1/summary", `"never_acks":true`)
	wantOutput(t, s, "top", "never acks them.*-get remove")
}
