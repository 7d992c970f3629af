//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// A server is a qserver with a supervisor. It keeps its addresses and flags across restarts.
type server struct {
	*harness.Process
	tr      *trial
	host    string
	wanted  bool // it should be running
	exposed bool // its latest run is under the injector
}

// newServer prepares the server of a host.
func (tr *trial) newServer(host string, flags ...string) *server {
	admin := tr.address()
	process := harness.NewNode(tr.t, tr.path(host, "data"), tr.address(), "-admin", admin, "-drain", "0s")
	process.Args = append(process.Args, flags...)
	process.HTTP = admin
	process.Log = &tr.output

	s := &server{Process: process, tr: tr, host: host}
	tr.servers = append(tr.servers, s)
	return s
}

// spareAddresses are those of finished trials. A whole sweep needs more than there are ports.
var spareAddresses struct {
	sync.Mutex
	list []string
}

// address returns a free address. Servers that are started later in the trial have exited before it is reused.
func (tr *trial) address() (address string) {
	spareAddresses.Lock()
	defer spareAddresses.Unlock()

	if len(spareAddresses.list) == 0 {
		address = harness.FreeAddress(tr.t)
	} else {
		address = spareAddresses.list[0]
		spareAddresses.list = spareAddresses.list[1:]
	}

	// A master asks its slave's last address whether it was promoted. All copies of a fixture would take another
	// trial's slave there for their own.
	if tr.building {
		return address
	}

	tr.t.Cleanup(func() {
		spareAddresses.Lock()
		defer spareAddresses.Unlock()
		spareAddresses.list = append(spareAddresses.list, address)
	})
	return address
}

// launch starts the server without waiting for it. Only an exposed server can meet the fault.
func (s *server) launch(exposed bool) {
	s.Program = []string{harness.Binary(s.T)}
	if exposed {
		s.Program = s.tr.disk.Command(s.Program...)
	}
	s.wanted = true
	s.exposed = exposed

	fmt.Fprintf(&s.tr.output, "[%s starts]\n", s.host)
	s.Launch()
}

// start launches the server, and waits until it serves.
func (s *server) start(exposed bool) {
	s.T.Helper()
	s.launch(exposed)
	s.tr.await(s.host+" starts", s.hasStarted)
}

func (s *server) hasStarted() error {
	if !strings.Contains(s.Output(), "msg=ready") {
		return errors.New("it has not logged that it is ready")
	}
	return nil
}

// supervise restarts the server on a healed disk, if the fault has made it exit.
func (s *server) supervise() {
	s.T.Helper()
	if s.wanted && !s.Running() {
		s.checkExit()
		s.tr.disk.Disarm()
		s.launch(false)
	}
}

// awaitRestart waits until the server that has met the fault has exited, and its supervisor has started it again.
func (tr *trial) awaitRestart() {
	tr.t.Helper()
	tr.await("the exit of the server with the fault", func() error {
		if !tr.hasExited {
			return errors.New("it still runs")
		}
		return nil
	})
}

// checkExit fails the trial unless the fault explains the server's exit, and a supervisor would restart it (rule 2).
func (s *server) checkExit() {
	s.T.Helper()

	status := s.Cmd.ProcessState.ExitCode()
	fmt.Fprintf(&s.tr.output, "[%s exits with status %d]\n", s.host, status)
	if !s.exposed || !s.tr.hasFired() {
		s.T.Fatalf("%s exits with status %d on a working disk", s.host, status)
	}
	s.tr.hasExited = true
	if s.tr.hasKilled() {
		return
	}

	cannotCreateDirectory := status == cli.ExitCreate && s.tr.fault.Errno == syscall.ENOSPC && s.hasStarted() != nil
	if status != cli.ExitIO && !cannotCreateDirectory {
		s.T.Errorf("%s exits with status %d, want %d", s.host, status, cli.ExitIO)
	}
	if !strings.Contains(s.Output(), s.tr.fault.Errno.Error()) {
		s.T.Errorf("%s exits without naming the cause, %q", s.host, s.tr.fault.Errno)
	}

	_, err := os.Stat(filepath.Join(s.Dir, "cluster"))
	if inCluster := err == nil; !inCluster && failedForAJob.MatchString(s.Output()) {
		s.T.Errorf("%s exits because it cannot read a job, want it to stop only that queue", s.host)
	}
}

var failedForAJob = regexp.MustCompile(`disk failed.*body of message`)

// stop sends SIGTERM, and waits for the exit.
func (s *server) stop() {
	s.T.Helper()

	s.wanted = false
	s.Signal(syscall.SIGTERM)
	if status := s.tr.awaitExit(s.host+" after SIGTERM", s.Process); status != 0 {
		s.checkExit()
	}
}

func (s *server) crash() {
	s.wanted = false
	s.Kill()
}

// checkReady returns an error unless the server says that it accepts writes.
func (s *server) checkReady() error {
	client := s.HTTPClient()
	client.Timeout = *patience

	response, err := client.Get(s.URL("/readyz"))
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("/readyz: %s", response.Status)
	}
	return nil
}

// checkpoint moves the log's records into the tree, by asking for a listing.
func (s *server) checkpoint() error {
	var listing any
	return s.GetJSON("/api/v1/queues/"+queues[0]+"/messages?state=ready&limit=1", &listing)
}

// hasCheckpointed reports whether the running server has written a checkpoint.
func (s *server) hasCheckpointed() bool {
	var status apitypes.Status
	return s.GetJSON("/api/v1/status", &status) == nil && status.Log != nil && status.Log.Checkpoints > 0
}

// verifyRunning checks that the server does all its work, by itself or after a restart (rule 2): it stores jobs, writes
// a checkpoint, and delivers every job. The jobs stay reserved, so this is the last use of the run.
func (s *server) verifyRunning() {
	s.T.Helper()
	s.tr.await(s.host+" starts", s.hasStarted)
	s.tr.await(s.host+" stores jobs", func() error { return s.enqueue(len(queues), smallJob) })
	s.tr.await(s.host+" writes a checkpoint", s.checkpoint)
	s.verifyJobs()
}

// verifyStopped stops the server, and checks its data directory.
func (s *server) verifyStopped() {
	s.T.Helper()
	s.tr.await(s.host+" starts", s.hasStarted) // a starting server does not handle SIGTERM yet
	s.stop()
	s.tr.mustRun("check", s.Dir)
}

// verify is the check of a single server, which it starts if necessary. A run that has met the fault may have in memory
// what its files lack, so the jobs are checked again after a restart.
func (s *server) verify() {
	s.T.Helper()
	if !s.wanted {
		s.launch(false)
	}

	s.verifyRunning()
	s.verifyStopped()
	if s.exposed {
		s.start(false)
		s.verifyJobs()
	}
}
