package jobcommand

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// GuardArgument is the only argument of the guard process. A program that calls [StartGuard] must call [RunGuard] when it gets it.
const GuardArgument = "guard-job-commands"

// guardWriteTimeout is how long a write to the guard may block. It blocks only after the guard has read nothing for thousands of jobs.
const guardWriteTimeout = 10 * time.Second

// Guard is the worker's handle on a process that kills the running commands if the worker dies. They would otherwise go on without a
// lease, beside their retries.
//
// The worker writes a line to the guard's standard input when a command starts, as in "add 4711", and when it has ended, as in
// "remove 4711". The number is the command's process group. However the worker ends, the kernel closes that pipe. The guard then kills
// the groups that were not removed.
type Guard struct {
	process *os.Process
	pipe    *os.File
	exited  chan struct{}
}

// StartGuard starts a copy of the current program that kills the running commands if the worker dies. variables,
// such as "NAME=value", are added to its environment.
func StartGuard(stderr io.Writer, variables ...string) (*Guard, error) {
	program, err := ownExecutable()
	if err != nil {
		return nil, err
	}

	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer readEnd.Close()

	cmd := &exec.Cmd{
		Path:        program,
		Args:        []string{os.Args[0], GuardArgument},
		Env:         append(os.Environ(), variables...),
		Stdin:       readEnd,
		Stderr:      stderr,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true}, // to survive a signal to the worker's group
	}
	if err := cmd.Start(); err != nil {
		writeEnd.Close()
		return nil, err
	}

	guard := &Guard{process: cmd.Process, pipe: writeEnd, exited: make(chan struct{})}
	go func() {
		cmd.Wait()
		close(guard.exited)
	}()
	return guard, nil
}

// Exited returns a channel that is closed when the guard has exited. The worker should then take no more jobs.
func (g *Guard) Exited() <-chan struct{} { return g.exited }

// Close ends the guard. Call it once no command is running.
func (g *Guard) Close() {
	g.process.Kill()
	<-g.exited
	g.pipe.Close()
}

// add tells the guard to kill a command's process group if the worker dies.
func (g *Guard) add(group int) { g.send("add", group) }

// remove tells the guard that a command has ended, so that it must leave that process group alone.
func (g *Guard) remove(group int) { g.send("remove", group) }

// send writes a line such as "add 4711" to the guard. If that fails, it kills the guard, whose list of groups would be
// wrong from then on.
func (g *Guard) send(verb string, group int) {
	g.pipe.SetWriteDeadline(time.Now().Add(guardWriteTimeout))
	if _, err := fmt.Fprintln(g.pipe, verb, group); err != nil {
		g.process.Kill()
	}
}

// RunGuard is the main function of the guard process, which kills the running commands if the worker dies. The worker
// sends it lines such as "add 4711" and "remove 4711", with the process group of each command that starts or ends. It
// returns when the worker has ended.
func RunGuard(worker io.Reader, stderr io.Writer) error {
	// A service manager may signal all processes at once, and the worker then still finishes its jobs.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)

	groups := make(map[int]bool)
	lines := bufio.NewScanner(worker)
	for lines.Scan() {
		verb, number, _ := strings.Cut(lines.Text(), " ")
		group, err := strconv.Atoi(number)
		// For kill(2), a group of 1 or less would mean all processes, the guard's own group or a single process.
		if err != nil || group <= 1 {
			return fmt.Errorf("%s is for qserver work only: unexpected input %q", GuardArgument, lines.Text())
		}

		if verb == "add" {
			groups[group] = true
		} else {
			delete(groups, group)
		}
	}

	// The input ends when the worker does, so any group that is still listed has lost its worker.
	for group := range groups {
		signalGroup(group, syscall.SIGKILL)
	}
	if len(groups) > 0 {
		fmt.Fprintf(stderr, "qserver: the worker died, so its running commands (%d) were killed;"+
			" their jobs return when their leases expire\n", len(groups))
	}
	return lines.Err()
}
