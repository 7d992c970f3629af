package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/rogpeppe/go-internal/testscript"

	"qserver/cmd/qserver/config"
	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

func TestMain(m *testing.M) {
	flag.Set("test.parallel", "8") // unless told otherwise: most of what runs in parallel here waits, for clients, leases and delays
	testscript.Main(selfAsServer{m}, map[string]func(){"qserver": main, "talk": talk, "httpget": httpGet})
}

// selfAsServer makes the harness run the copy of the test binary that testscript installs, which saves a build.
type selfAsServer struct{ m *testing.M }

func (s selfAsServer) Run() int {
	program, err := exec.LookPath("qserver")
	exit(err)
	os.Setenv("QSERVER_TEST_BINARY", program)
	os.Setenv("GORACE", "atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	return s.m.Run()
}

// TestScripts runs the scenarios of testdata/script with the real program, each in a folder of its own. Beside
// testscript's own commands they have:
//
//	exits CODE PROGRAM [ARG]…   runs it to its end, which must be with CODE
//	server NAME [ARG]…          starts qserver and waits until it is ready; sets $NAME_ADDR, $NAME_ADMIN and $NAME_ADMIN_PORT
//	fifo NAME FILE [ARG]…       the same with -log FILE, a pipe that the script reads until the server closes it
//	production [ARG]…           directs subcommands to a follower of harness.Production; sets $FOLLOWER_ADDR, $LEADER_ADMIN,
//	                            $FOLLOWER_ADMIN_PORT and $APP_URL
//	signal NAME SIGNAL          sends it one: TERM, INT, HUP, KILL
//	closed NAME                 waits until the server has closed its log pipe
//	ends NAME CODE              waits for its end, which must be with CODE; what it printed is in the file NAME.out
//	logged NAME TEXT            waits until it has printed a line that holds TEXT
//	dial CONN ADDRESS           opens a memcached connection
//	say CONN LINE REPLY…        sends the line (\n in it ends a line; '' sends nothing) and compares the lines that come back
//	hangup CONN                 closes it
//	closedby CONN               waits until the server has closed it, without a word
//	corruption FILE TEXT            changes a byte within the first TEXT in the file
//	[!] holds PATH TEXT         a file at or below PATH has the lowercase TEXT in any case, also if it is compressed
//
// and the programs talk ADDRESS (sends standard input, prints what comes back until the server closes) and httpget
// [-host NAME] URL (prints status and body).
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		UpdateScripts:       *golden.Update,
		Setup: func(e *testscript.Env) error {
			s := &scene{t: e.T().(testing.TB), servers: make(map[string]*scriptServer), conns: make(map[string]*harness.Conn)}
			e.Values[sceneKey{}] = s
			e.Defer(s.close)
			e.Setenv("UNUSED_ADDR", harness.FreeAddress(t)) // the port of a stopped server can go to another script
			return nil
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"exits": cmdExits, "server": cmdServer, "fifo": cmdFifo, "signal": cmdSignal, "closed": cmdClosed,
			"ends": cmdEnds, "logged": cmdLogged, "dial": cmdDial, "say": cmdSay, "hangup": cmdHangup, "closedby": cmdClosedBy, "damage": cmdDamage,
			"holds": cmdHolds, "production": cmdProduction,
		},
	})
}

// sceneKey finds the scene among a script's values.
type sceneKey struct{}

// scene is what a script has started.
type scene struct {
	t        testing.TB
	follower *harness.Process // nil without the command production
	servers  map[string]*scriptServer
	conns    map[string]*harness.Conn
}

func (s *scene) close() {
	for _, c := range s.conns {
		c.Close()
	}
	for _, c := range s.servers {
		c.Kill()
	}
}

func sceneOf(ts *testscript.TestScript) *scene { return ts.Value(sceneKey{}).(*scene) }

func (s *scene) server(ts *testscript.TestScript, name string) *scriptServer {
	c := s.servers[name]
	if c == nil {
		ts.Fatalf("no server %s", name)
	}
	return c
}

// scriptServer is a server that a script has started.
type scriptServer struct {
	harness.Process
	shut chan struct{} // closed when the reading of the log pipe ended
}

func cmdExits(ts *testscript.TestScript, _ bool, args []string) {
	err := ts.Exec(args[1], args[2:]...)
	code := 0
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		code = e.ExitCode()
	} else {
		ts.Check(err)
	}
	if strconv.Itoa(code) != args[0] {
		ts.Fatalf("exit code %d, want %s", code, args[0])
	}
}

func cmdServer(ts *testscript.TestScript, _ bool, args []string) {
	start(ts, args[0], args[1:], nil)
}

func cmdProduction(ts *testscript.TestScript, _ bool, args []string) {
	s := sceneOf(ts)
	prod := harness.StartProduction(s.t, args...)
	s.follower = prod.Follower()

	ts.Setenv("LEADER_ADMIN", prod.Leader().HTTP)
	ts.Setenv("FOLLOWER_ADDR", s.follower.Addr)
	ts.Setenv("FOLLOWER_ADMIN_PORT", portOf(s.follower.HTTP))
	ts.Setenv("APP_URL", prod.URL("app"))
	for _, variable := range s.follower.Env() {
		name, value, _ := strings.Cut(variable, "=")
		ts.Setenv(name, value)
	}
}

func cmdFifo(ts *testscript.TestScript, _ bool, args []string) {
	path := ts.MkAbs(args[1])
	ts.Check(syscall.Mkfifo(path, 0o600))
	start(ts, args[0], append([]string{"-log", args[1]}, args[2:]...), func() (io.ReadCloser, error) { return os.Open(path) })
}

// start runs a server whose log comes by its standard streams, or by what open opens.
func start(ts *testscript.TestScript, name string, args []string, open func() (io.ReadCloser, error)) {
	cmd := exec.Command("qserver", args...)
	cmd.Dir, cmd.Env = ts.MkAbs("."), os.Environ()
	for _, f := range config.Flags() {
		cmd.Env = append(cmd.Env, f.Env()+"="+ts.Getenv(f.Env()))
	}
	c := &scriptServer{shut: make(chan struct{})}
	ts.Check(c.Exec(cmd))
	if open == nil {
		close(c.shut)
	} else {
		go func() {
			defer close(c.shut)
			if pipe, err := open(); err == nil {
				io.Copy(c, pipe)
				pipe.Close()
			}
		}()
	}
	sceneOf(ts).servers[name] = c
	if !c.Ready() {
		ts.Fatalf("server %s ended before it was ready:\n%s", name, c.Output())
	}
	ts.Setenv(name+"_ADDR", c.Addr)
	ts.Setenv(name+"_ADMIN", c.HTTP)
	ts.Setenv(name+"_ADMIN_PORT", portOf(c.HTTP))
	ts.Setenv(name+"_PID", strconv.Itoa(c.Cmd.Process.Pid))
}

func portOf(address string) string { return address[strings.LastIndexByte(address, ':')+1:] }

func cmdSignal(ts *testscript.TestScript, _ bool, args []string) {
	signals := map[string]os.Signal{"TERM": syscall.SIGTERM, "INT": syscall.SIGINT, "HUP": syscall.SIGHUP, "KILL": syscall.SIGKILL}
	ts.Check(sceneOf(ts).server(ts, args[0]).Cmd.Process.Signal(signals[args[1]]))
}

func cmdClosed(ts *testscript.TestScript, _ bool, args []string) {
	await(ts, "the end of the log pipe", sceneOf(ts).server(ts, args[0]).shut)
}

func cmdEnds(ts *testscript.TestScript, _ bool, args []string) {
	c := sceneOf(ts).server(ts, args[0])
	await(ts, "the end of "+args[0], c.Ended)
	await(ts, "the end of the log pipe", c.shut)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".out"), []byte(c.Output()), 0o600))
	if code := c.Cmd.ProcessState.ExitCode(); strconv.Itoa(code) != args[1] {
		ts.Fatalf("server %s: exit code %d, want %s\n%s", args[0], code, args[1], c.Output())
	}
}

func await(ts *testscript.TestScript, what string, done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(harness.Timeout):
		ts.Fatalf("%s did not come within %v", what, harness.Timeout)
	}
}

func cmdLogged(ts *testscript.TestScript, _ bool, args []string) {
	if all, ok := sceneOf(ts).server(ts, args[0]).Line(args[1]); !ok {
		ts.Fatalf("server %s never printed %q:\n%s", args[0], args[1], all)
	}
}

func cmdDial(ts *testscript.TestScript, _ bool, args []string) {
	s := sceneOf(ts)
	if s.follower != nil && args[1] == s.follower.Addr {
		s.conns[args[0]] = s.follower.Connect(s.t)
		return
	}

	c, err := harness.Dial(args[1])
	ts.Check(err)
	s.conns[args[0]] = c
}

func cmdSay(ts *testscript.TestScript, _ bool, args []string) {
	c := sceneOf(ts).conns[args[0]]
	if args[1] != "" {
		_, err := io.WriteString(c, strings.ReplaceAll(args[1], `\n`, "\r\n")+"\r\n")
		ts.Check(err)
	}
	for _, want := range args[2:] {
		got, err := c.R.ReadString('\n')
		if got != want+"\r\n" {
			ts.Fatalf("%s: got %q (%v), want %q", args[1], got, err, want)
		}
	}
}

func cmdHangup(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(sceneOf(ts).conns[args[0]].Close())
}

func cmdClosedBy(ts *testscript.TestScript, _ bool, args []string) {
	if rest, err := io.ReadAll(sceneOf(ts).conns[args[0]].R); err != nil || len(rest) > 0 {
		ts.Fatalf("%s: got %q and %v, want the end of the connection", args[0], rest, err)
	}
}

func cmdDamage(ts *testscript.TestScript, _ bool, args []string) {
	path := ts.MkAbs(args[0])
	b, err := os.ReadFile(path)
	ts.Check(err)
	i := bytes.Index(b, []byte(args[1]))
	if i < 0 {
		ts.Fatalf("no %q in %s", args[1], args[0])
	}
	b[i] ^= 1
	ts.Check(os.WriteFile(path, b, 0o600))
}

func cmdHolds(ts *testscript.TestScript, neg bool, args []string) {
	decoder, err := zstd.NewReader(nil)
	ts.Check(err)
	defer decoder.Close()
	var found []string
	ts.Check(filepath.WalkDir(ts.MkAbs(args[0]), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if err == nil && filepath.Ext(path) == ".zst" {
			content, err = decoder.DecodeAll(content, nil)
		}
		if bytes.Contains(bytes.ToLower(content), []byte(args[1])) {
			found = append(found, path)
		}
		return err
	}))
	if neg != (len(found) == 0) {
		ts.Fatalf("%q is in %d files: %v", args[1], len(found), found)
	}
}

// talk sends standard input to a memcached port, lines ended by CRLF, and prints what comes back until the server closes.
func talk() {
	text, err := io.ReadAll(os.Stdin)
	nc, e := net.Dial("tcp", os.Args[1])
	if err = errors.Join(err, e); err == nil {
		nc.SetDeadline(time.Now().Add(harness.Timeout))
		nc.Write(bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")))
		var reply []byte
		reply, err = io.ReadAll(nc)
		os.Stdout.Write(bytes.ReplaceAll(reply, []byte("\r\n"), []byte("\n")))
	}
	exit(err)
}

// httpGet prints the status and the body of an answer: httpget [-host NAME] URL.
func httpGet() {
	args := os.Args[1:]
	request, err := http.NewRequest(http.MethodGet, args[len(args)-1], nil)
	if err == nil && args[0] == "-host" {
		request.Host = args[1]
	}
	var response *http.Response
	if err == nil {
		response, err = http.DefaultClient.Do(request)
	}
	if err == nil {
		fmt.Println(response.StatusCode)
		_, err = io.Copy(os.Stdout, response.Body)
	}
	exit(err)
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
