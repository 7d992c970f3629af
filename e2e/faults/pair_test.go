//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/failcall"
	"qserver/e2e/support/harness"
)

// A pair is two servers, named after the roles that their flags give them.
type pair struct {
	tr            *trial
	master, slave *server
}

func (tr *trial) newPair() pair {
	tr.mayLackJobs = true
	master := tr.newServer("master", "-sid", "1")
	slave := tr.newServer("slave", "-sid", "2")
	slave.setMaster(master)
	return pair{tr, master, slave}
}

// setMaster adds the flags that make the server a slave.
func (s *server) setMaster(master *server) {
	s.Args = append(s.Args, "-mhost", "127.0.0.1", "-mport", harness.PortOf(master.HTTP))
}

// start starts both servers, and waits until the slave has caught up. Only the host that is named can meet the fault.
func (p pair) start(exposedHost string) {
	p.master.start(exposedHost == "master")
	p.slave.start(exposedHost == "slave")
	p.slave.awaitFollowing(p.master)
}

// replicationStatus is the response of /api/v1/replication.
type replicationStatus struct {
	Role   string
	Node   string // empty while the server starts
	LSN    uint64
	Chain  uint32
	Master struct{ State, Error string }
}

func (s *server) replication() (status replicationStatus, err error) {
	err = s.GetJSON("/api/v1/replication", &status)
	return status, err
}

// isMaster waits until the server either has started as a slave, or is a master that accepts writes.
func (s *server) isMaster() bool {
	s.T.Helper()

	var status replicationStatus
	s.tr.await(s.host+" reports its role", func() (err error) {
		status, err = s.replication()
		if err != nil || status.Role == "slave" && status.Node != "" {
			return err
		}
		return s.checkReady()
	})
	return status.Role == "master"
}

// awaitFollowing waits until the server follows a master, and has all its records.
func (s *server) awaitFollowing(master *server) {
	s.T.Helper()
	s.tr.await(s.host+" follows "+master.host, func() error {
		want, masterErr := master.replication()
		got, slaveErr := s.replication()
		if err := errors.Join(masterErr, slaveErr); err != nil {
			return err
		}

		if got.Master.State != "following" || got.LSN != want.LSN || got.Chain != want.Chain {
			return fmt.Errorf("it reports %+v, and its master %+v", got, want)
		}
		return nil
	})
}

// awaitOneMaster waits until exactly one server is the master, and returns it and the other. Two fail the trial at
// once.
func (p pair) awaitOneMaster() (master, slave *server) {
	p.tr.t.Helper()

	p.tr.await("exactly one master", func() error {
		first, second := p.master.isMaster(), p.slave.isMaster()
		switch {
		case first && second:
			p.tr.t.Fatal("both servers are masters")
		case first:
			master, slave = p.master, p.slave
		case second:
			master, slave = p.slave, p.master
		default:
			return errors.New("both servers are slaves")
		}
		return nil
	})
	return master, slave
}

// verify is the check of a pair. The wanted server must be its only master, also after a restart of both (rule 3), and
// each server must have every job.
func (p pair) verify(wanted *server) {
	p.tr.t.Helper()

	master, slave := p.awaitOneMaster()
	if master != wanted {
		p.tr.t.Fatalf("the master is the host %q, want %q", master.host, wanted.host)
	}
	master.verifyRunning()
	slave.awaitFollowing(master)

	slave.verifyStopped()
	master.verifyStopped()
	master.start(false)
	slave.start(false)
	if after, _ := p.awaitOneMaster(); after != master {
		p.tr.t.Fatalf("a restart makes the host %q the master", after.host)
	}
	slave.awaitFollowing(master)

	master.crash()
	p.tr.mustRun("promote", "-force", "-admin", slave.HTTP)
	slave.verifyJobs()
}

// stoppedPair is the data of a master, and of a slave that has all its jobs.
var stoppedPair = &fixture{build: func(tr *trial) {
	tr.load(stoppedStore)
	p := tr.newPair()
	p.start("")
	p.slave.stop()
	p.master.stop()
}}

// promote fails over to a slave. Its role afterwards must outlast a restart, whichever it is (rule 3).
func promote(tr *trial) {
	tr.load(stoppedPair)
	tr.watch("slave")
	p := tr.newPair()
	p.start("slave")
	tr.must(p.master.enqueueBatch(4, smallJob))
	p.slave.awaitFollowing(p.master)
	p.master.crash()

	s := p.slave
	args := []string{"promote", "-force", "-admin", s.HTTP}
	outcome := tr.injectRequest(args...)
	isUnknown := outcome.status == cli.ExitUnavailable
	if isUnknown {
		tr.awaitRestart()
	}

	promoted := s.isMaster()
	if !isUnknown && promoted != (outcome.status == 0) {
		tr.t.Fatalf("qserver promote: status %d, and the server is the master: %v", outcome.status, promoted)
	}
	if promoted {
		s.verifyRunning()
	}

	s.verifyStopped()
	s.start(false)
	if after := s.isMaster(); after != promoted {
		tr.t.Fatalf("it is the master: %v before a restart, and %v after it", promoted, after)
	}

	if !promoted {
		tr.mustRun(args...)
	}
	s.verifyRunning()
}

// switchOver swaps the roles with qserver follow, while one of the hosts has the fault.
func switchOver(faultyHost string) func(*trial) {
	return func(tr *trial) {
		tr.load(stoppedPair)
		tr.watch(faultyHost)
		p := tr.newPair()
		p.start(faultyHost)
		tr.must(p.master.enqueue(4, smallJob))
		tr.must(p.master.work(2))
		p.slave.awaitFollowing(p.master)

		outcome := tr.injectRequest("follow", p.slave.HTTP, "-admin", p.master.HTTP, "-timeout", "45s")
		switch outcome.status {
		case 0:
			p.verify(p.slave)
		case cli.ExitNotDone:
			p.verify(p.master)
		case cli.ExitUnavailable:
			tr.awaitRestart()
			p.verify(p.finishSwitchover(faultyHost))
		default:
			tr.t.Fatalf("qserver follow: status %d does not say which server is the master", outcome.status)
		}
	}
}

// finishSwitchover does what the manual advises if the outcome of a switchover is unknown, and returns the master.
// There may be none at first, because a master that cannot tell whether it was replaced must stay read-only.
// After a restart, it takes over by itself from a slave that still follows it.
func (p pair) finishSwitchover(restartedHost string) *server {
	p.tr.t.Helper()

	if restartedHost == "slave" && !p.master.isMaster() && !p.slave.isMaster() {
		p.tr.mustRun("promote", "-force", "-admin", p.slave.HTTP)
	}

	master, other := p.awaitOneMaster()
	p.tr.mustRun("follow", master.HTTP, "-admin", other.HTTP)
	return master
}

// copySnapshot starts an empty slave, while one of the hosts has the fault.
func copySnapshot(faultyHost string) func(*trial) {
	return func(tr *trial) {
		tr.load(crashedStore)
		tr.watch(faultyHost)
		p := tr.newPair()
		p.master.start(faultyHost == "master")

		tr.inject(func() {
			p.slave.launch(faultyHost == "slave")
			p.slave.awaitFollowing(p.master)
		})

		p.master.awaitNoSnapshots()
		p.verify(p.master)
	}
}

// awaitNoSnapshots waits until the server has deleted the snapshots that it has sent, unless the fault can prevent
// that.
func (s *server) awaitNoSnapshots() {
	s.T.Helper()
	if s.tr.fault.Call == "unlink" || s.tr.fault.Mode == failcall.Outage {
		return
	}

	s.tr.await(s.host+" deletes its snapshots", func() error {
		left, err := filepath.Glob(filepath.Join(s.Dir, "outgoing", "*"))
		if len(left) > 0 {
			return fmt.Errorf("it keeps %v", left)
		}
		return err
	})
}

// splitPair is the data after a failover: the slave was promoted, and the old master has jobs that it lacks.
var splitPair = &fixture{build: func(tr *trial) {
	tr.load(stoppedPair)
	p := tr.newPair()
	p.master.start(false)
	tr.must(p.master.enqueue(4, smallJob))
	p.master.crash()

	p.slave.start(false)
	tr.mustRun("promote", "-force", "-admin", p.slave.HTTP)
	tr.must(p.slave.enqueue(2, smallJob))
	p.slave.stop()

	// The stored role applies only while the flags name the same master, whose address differs in each trial.
	tr.must(os.Remove(filepath.Join(p.slave.Dir, "role")))
}}

// rejoin must save the old master's own jobs, if need be when it is repeated, and make it fit to follow.
func rejoin(tr *trial) {
	tr.load(splitPair)
	tr.watch("master")
	old := tr.newServer("master", "-sid", "1")
	current := tr.newServer("slave", "-sid", "2")
	old.setMaster(current)
	current.start(false)

	if _, succeeded := tr.injectCommand("", "rejoin", old.Dir, current.HTTP); !succeeded {
		tr.mustRun("rejoin", old.Dir, current.HTTP)
	}

	// A repeated command may save the same jobs again, so one file must have them all.
	files, err := filepath.Glob(filepath.Join(old.Dir, "own-records-*[0-9]"))
	tr.must(err)
	if len(files) == 0 {
		tr.t.Fatal("the old master's jobs were not saved")
	}
	tr.mustRun("ulog", files[len(files)-1], "-put", current.Addr)

	old.start(false)
	pair{tr, current, old}.verify(current)
}
