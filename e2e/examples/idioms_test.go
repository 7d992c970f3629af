//go:build e2e

package examples

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var (
	// commitsNothing matches the idioms that cannot make a commit fail. They run after another client's commit has
	// failed, and the server has exited.
	commitsNothing = regexp.MustCompile(strings.Join([]string{
		`curl .*(/readyz|/metrics|/rpc/status|/api/v1/backup|/rpc/synchronize)`,
		`^curl -\w+ \S+( \||$)`,              // a GET
		`curl .*/take |qserver take .*-keep`, // a lease is logged after the response
		`qserver (backup|failures|history|peek|status) `,
		`^printf \S+ '(get|delete) \w+' quit`,
	}, "|"))

	// keepsRunning matches the idioms that need not exit. A worker waits for the server to return, and some versions of
	// tail notice a closed pipe only at their next write.
	keepsRunning = regexp.MustCompile(`qserver work |tail .*-f `)

	// failureReport also matches a lost connection, because the server may exit before it has responded.
	failureReport = regexp.MustCompile(`(?m)^SERVER_ERROR |^curl: \((7|18|22|52|55|56)\) |level=WARN msg="qserver request failed|` +
		`^qserver: .*(update log|cannot reach|cannot read the server|outcome unknown)`)
)

// TestShellIdiomsShowFailedCommit finds the manual's shell commands that call a server, and runs each against its own
// server whose commit fails. The command must print the failure, and exit with an error.
func TestShellIdiomsShowFailedCommit(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"bash", "curl", "nc"} {
		testmode.NeedProgram(t, program)
	}

	harness.Binary(t) // build it before the first server starts

	pages, _ := filepath.Glob("../../docs/*.md")
	readmes, _ := filepath.Glob("../../clients/*/README.md")
	pages = append(pages, readmes...)
	found := 0
	for _, page := range append(pages, "../../README.md") {
		for _, c := range findIdioms(t, page) {
			found++
			t.Run(fmt.Sprintf("%s:%d", strings.TrimPrefix(page, "../../"), c.line), c.wantFailureShown)
		}
	}
	if found < 50 {
		t.Errorf("found %d idioms in the manual, want at least 50", found)
	}
}

func (c idiom) wantFailureShown(t *testing.T) {
	s := startDoomedServer(t)
	conn := harness.MustDial(t, s.Addr())
	c.prepareQueues(conn)
	cmd := c.command(t, s)

	s.breakDisk()
	if commitsNothing.MatchString(c.script) {
		fmt.Fprint(conn, "set other 0 0 1\r\nx\r\n")
		harness.Eventually(t, "the server's exit", s.exited.Load)
	}

	shell := harness.SpawnGroup(t, cmd)
	endless := keepsRunning.MatchString(c.script)
	harness.Eventually(t, "an exit or a failure report from "+c.script, func() bool {
		return !shell.Running() || (endless && failureReport.MatchString(shell.Output()))
	})
	if shell.Running() {
		return
	}

	// nc cannot tell an error from another reply, so it belongs only in a transcript. If it cannot connect, it fails
	// without a message.
	failed := !cmd.ProcessState.Success()
	reported := failureReport.MatchString(shell.Output())
	shown := failed && reported
	if c.transcript && strings.Contains(c.script, "| nc ") {
		shown = reported || failed
	}
	if !shown {
		t.Errorf("%s\ngot %v and %q, want an error status and the server's failure; "+
			"if the command had nothing to commit, extend prepareQueues or commitsNothing", c.script, cmd.ProcessState, shell.Output())
	}
}

// consumedQueue matches the first queue of a consumer.
var consumedQueue = regexp.MustCompile(`qserver (?:take|work) ([\w.-]+)`)

// usesReceipt matches the HTTP requests that end a reservation.
var usesReceipt = regexp.MustCompile(`/sms/(ack|fail|requeue) `)

// prepareQueues creates the messages without which the idiom would have nothing to commit.
func (c idiom) prepareQueues(conn *harness.Conn) {
	if match := consumedQueue.FindStringSubmatch(c.script); match != nil {
		conn.Do("set "+match[1]+" 0 0 1\r\nx\r\n", "STORED")
	}

	switch {
	case usesReceipt.MatchString(c.script):
		conn.Do("set sms 0 0 1\r\nx\r\n", "STORED")
		conn.WantTaken("sms/lease=600", "x")
	case strings.Contains(c.script, "keys?key=user9"):
		conn.Do("set sync/key=user9 0 0 1\r\nx\r\n", "STORED")
	case strings.Contains(c.script, "'get bill'"):
		conn.Do("set bill 0 0 1\r\nx\r\n", "STORED")
	case strings.Contains(c.script, "bill/actions"):
		conn.Do("set bill 0 0 1\r\nx\r\n", "STORED")
		conn.WantTaken("bill", "x")
		conn.Do("set bill/fail/bury 0 0 8\r\nno paper\r\n", "STORED")
	}
}

var (
	httpAddress = regexp.MustCompile(`\b(127\.0\.0\.1|q\d):(1978|10001|10002)\b`)
	// productionOnly matches what a local server without TLS or users does not need.
	productionOnly = regexp.MustCompile(`ExecStart=/usr/bin/|kubectl exec \S+ -- | -server \S+| --cacert \S+|/var/lib/qserver/|qserver-setup/`)
	// leavesTest matches what could reach another server, or the machine's own files.
	leavesTest = regexp.MustCompile(`://[^@]|\w:\d{2,5}\b|\bnc [^@]|-url |QSERVER_(URL|ADMIN)=|\b(ssh|sudo|kubectl|docker|systemctl) |/(etc|var|run|usr)/`)
	// localProgram matches a worker's command, such as ./send-mail.
	localProgram = regexp.MustCompile(` \./([\w.-]+)`)
)

// ncInOneWrite makes nc send all of its input at once, although bash prints it line by line. A line that arrived after
// the server's exit would reset the connection, and nc would then discard the reply.
const ncInOneWrite = `nc() { cat >request; command nc "$@" <request; }` + "\n"

// command returns a shell that runs the idiom against s, in a directory with the files that it needs.
func (c idiom) command(t *testing.T, s *doomedServer) *exec.Cmd {
	script := productionOnly.ReplaceAllString(c.script, "")
	script = httpAddress.ReplaceAllString(script, "@HTTP")
	script = strings.NewReplacer("127.0.0.1 11211", "@NC", "127.0.0.1:8080", "@NGINX", "https:", "http:").Replace(script)
	if outside := leavesTest.FindString(script); outside != "" {
		t.Fatalf("%s\nhas %q, want only the test's server and files: rewrite it in idiom.command", c.script, outside)
	}

	if strings.Contains(script, "@NGINX") {
		upstream := &harness.Process{Addr: s.Addr(), HTTP: s.AdminAddr()}
		script = strings.ReplaceAll(script, "@NGINX", harness.StartNginx(t, upstream, "../../docs/nginx.md", harness.MemcModule))
	}
	script = strings.NewReplacer("@HTTP", s.AdminAddr(), "@NC", strings.Replace(s.Addr(), ":", " ", 1)).Replace(script)

	url := s.Addr()
	if strings.Contains(script, "-follow-up") {
		url += "?retry=0" // it would wait for the server to return
	}

	cmd := exec.Command("bash", "-c", ncInOneWrite+script)
	cmd.Dir = c.prepareFiles(t)
	cmd.Env = append(harness.Environ(), "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"),
		"QSERVER_ADMIN="+s.AdminAddr(), "QSERVER_URL="+url)
	return cmd
}

// prepareFiles returns a directory with the idiom's input files and programs.
func (c idiom) prepareFiles(t *testing.T) string {
	const job = `{"body": "hello"}` + "\n"
	files := map[string]string{"jobs.ndjson": job, "mail-dead.ndjson": job, "token": "x", "prometheus.token": "x"}
	if strings.Contains(c.script, "UTF-16") {
		files["jobs.ndjson"] = "\xff\xfe" + strings.Repeat("x\x00\n\x00", 200)
	}
	for _, match := range localProgram.FindAllStringSubmatch(c.script, -1) {
		files[match[1]] = "#!/bin/sh\ncat\n"
	}

	dir := t.TempDir()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
