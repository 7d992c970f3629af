package main

import (
	"archive/zip"
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"qserver/bench/client"
)

// An activity is the work that a cut should interrupt, such as a checkpoint. A cut is "inside" if it does interrupt
// that work. The runUntilCut functions run on the goroutine of cutCase.cut, which owns r.random, r.wasInterrupted and
// r.checkRecovery, and they need no lock. cutCase.cut calls r.wasInterrupted only after it has killed the processes and
// waited for r.clients, so it may read what those goroutines wrote.

// A cutWorkload decides what a server is doing when the power fails.
type cutWorkload struct {
	flags        []string                                  // of qserver
	runUntilCut  func(*powerCutRun, context.Context) error // starts the load, and returns at the moment of the cut
	hasActivity  bool                                      // runUntilCut sets powerCutRun.wasInterrupted
	noLoad       bool                                      // the cut falls before the server accepts clients
	keepsRunning bool                                      // the server is not stopped first, so the cut can fall inside a write or an fsync
}

var cutWorkloadNames = []string{"load", "running", "checkpoint", "migration", "backup"}

var cutWorkloads = map[string]cutWorkload{
	"load":       {runUntilCut: (*powerCutRun).runLoadUntilCut},
	"running":    {runUntilCut: (*powerCutRun).runLoadUntilCut, keepsRunning: true},
	"checkpoint": {runUntilCut: (*powerCutRun).checkpointUntilCut, hasActivity: true, flags: []string{"-ulim", "1MiB"}}, // so that it releases segments
	"migration":  {runUntilCut: (*powerCutRun).migrateUntilCut, hasActivity: true, noLoad: true},
	"backup":     {runUntilCut: (*powerCutRun).backUpUntilCut, hasActivity: true},
	"crowd":      {runUntilCut: (*powerCutRun).runCrowdUntilCut, hasActivity: true, keepsRunning: true},
}

// cutBacklog is the number of messages that an activity works on.
const cutBacklog = 10_000

// sleepUpTo sleeps for a random time between 0 and limit.
func (r *powerCutRun) sleepUpTo(ctx context.Context, limit time.Duration) error {
	fraction := r.random.Float64()
	pause := time.Duration(fraction * float64(limit))
	return sleep(ctx, pause)
}

// poll waits until condition is true, and notices that within about a millisecond. If ctx ends first, the error
// describes the condition with what.
func poll(ctx context.Context, what string, condition func() bool) error {
	for !condition() {
		if err := sleep(ctx, 200*time.Microsecond); err != nil {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
	}
	return nil
}

// A queueKeyFunc returns the key under which to enqueue a message. messageID identifies it within the whole run.
type queueKeyFunc func(indexInBatch, messageID int) []byte

// fill enqueues backlogSize messages on a new connection. key chooses each message's queue and options.
func (r *powerCutRun) fill(ctx context.Context, backlogSize int, key queueKeyFunc) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	return r.enqueue(conn, backlogSize, key)
}

// runLoadUntilCut starts the load, waits for the first acknowledgments, and returns after a random part of the window.
func (r *powerCutRun) runLoadUntilCut(ctx context.Context) error {
	r.startLoad(ctx)

	loadIsRunning := func() bool { return r.tally.Acknowledged() >= 2*cutProducers }
	if err := eventually(ctx, "the server acknowledges enqueues", loadIsRunning); err != nil {
		return err
	}

	return r.sleepUpTo(ctx, r.env.window)
}

// runCrowdUntilCut starts a heavy load, and returns when the power should be cut. The cut is meant to hit the server
// while it serves a crowd: so many busy producers that it dedicates one goroutine to their commands and fsyncs.
func (r *powerCutRun) runCrowdUntilCut(ctx context.Context) error {
	const crowdProducers = 64
	for range crowdProducers {
		if err := r.startCrowdProducer(ctx); err != nil {
			return err
		}
	}

	// Add the usual load, and let it run for a random time.
	if err := r.runLoadUntilCut(ctx); err != nil {
		return err
	}

	// The cut counts as having hit a crowd if the server was still serving one just before it.
	serving, err := r.isServingCrowd(ctx)
	if err != nil {
		return err
	}
	r.wasInterrupted = func() bool { return serving }
	return nil
}

// startCrowdProducer starts a client that enqueues without a pause until the cut.
func (r *powerCutRun) startCrowdProducer(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}

	r.clients.Go(func() {
		defer conn.Close()
		for {
			if err := r.enqueue(conn, 1, r.tenantKey); err != nil {
				return // The cut has closed the connection.
			}
		}
	})
	return nil
}

// isServingCrowd reports whether the server is serving a crowd, that is, running the enqueues and fsyncs of many busy
// producers on one dedicated goroutine. It watches crowd_commits, the count of that goroutine's commits, for 10 ms.
func (r *powerCutRun) isServingCrowd(ctx context.Context) (bool, error) {
	conn, err := r.connect(ctx)
	if err != nil {
		return false, err
	}
	defer conn.Close()

	memcache := conn.Protocol.(*client.Memcache)
	before, err := memcache.Stats("")
	if err != nil {
		return false, err
	}

	if err := sleep(ctx, 10*time.Millisecond); err != nil {
		return false, err
	}

	after, err := memcache.Stats("")
	if err != nil {
		return false, err
	}
	return after["crowd_commits"] != before["crowd_commits"], nil
}

// duringActivity returns at a random moment of an activity such as a checkpoint, so that the caller can cut the power
// then. To learn how long the activity takes, it runs it twice under load, each time after enqueuing a new backlog.
//
// begin must start the activity and wait for its first write. The function that it returns reports whether the activity
// has ended.
func (r *powerCutRun) duringActivity(ctx context.Context, begin func() (ended func() bool, err error)) error {
	r.startLoad(ctx)

	// Time the first run.
	if err := r.fill(ctx, cutBacklog, r.tenantKey); err != nil {
		return err
	}
	ended, err := begin()
	if err != nil {
		return err
	}

	began := time.Now()
	if err := poll(ctx, "the first run ends", ended); err != nil {
		return err
	}
	took := time.Since(began)

	// Return during the second.
	if err := r.fill(ctx, cutBacklog, r.tenantKey); err != nil {
		return err
	}
	if _, err := begin(); err != nil {
		return err
	}
	return r.sleepUpTo(ctx, took)
}

// treeWatcher returns a function that reports whether the server has written to its tree since this call.
func (s *server) treeWatcher() func() bool {
	modifiedAt := func() time.Time {
		info, err := os.Stat(filepath.Join(s.data, "tree"))
		if err != nil {
			return time.Time{}
		}
		return info.ModTime()
	}

	before := modifiedAt()
	return func() bool { return !modifiedAt().Equal(before) }
}

// checkpointUntilCut requests two checkpoints under load, and returns when the power should be cut: a random time after
// the second has begun to write the tree (see duringActivity). The cut is inside if that request gets no response, which the
// HTTP client reports as a *url.Error.
func (r *powerCutRun) checkpointUntilCut(ctx context.Context) error {
	srv := r.members[0]
	return r.duringActivity(ctx, func() (func() bool, error) {
		var requestErr error
		treeWritten := srv.treeWatcher()
		done := make(chan struct{})
		r.clients.Go(func() {
			_, requestErr = srv.http(ctx, http.MethodPost, checkpointNow)
			close(done)
		})

		r.wasInterrupted = func() bool {
			_, unanswered := errors.AsType[*url.Error](requestErr)
			return unanswered
		}

		ended := func() bool { return isClosed(done) }
		writesOrEnded := func() bool { return treeWritten() || ended() }
		return ended, poll(ctx, "the checkpoint writes", writesOrEnded)
	})
}

// oldData is a data directory in format 2, which this version cannot write. Its queue "old" has oldJobs jobs, each with
// a dedup ID that lasts until 2099.
//
//go:embed testdata/format-2.zip
var oldData []byte

const (
	oldJobs = 20_000 // enough that the migration of their IDs takes several steps

	// These texts in the server's log enclose the migration.
	migrationBeginsText = "migrating dedup IDs"
	migrationDoneText   = "dedup IDs migrated"
)

// migrateUntilCut starts the server on oldData, and returns when the power should be cut: shortly after the server has
// begun to migrate the dedup IDs.
func (r *powerCutRun) migrateUntilCut(ctx context.Context) error {
	srv := r.members[0]
	if err := srv.proc.stop(); err != nil {
		return err
	}
	if err := r.installOldData(); err != nil {
		return err
	}

	outsideDisk := filepath.Dir(r.disks[0].Path()) // so that the log survives the cut
	logPath := filepath.Join(outsideDisk, "migration.log")
	r.wasInterrupted = func() bool { return !logContains(logPath, migrationDoneText) }
	r.checkRecovery = r.checkOldData

	proc, err := r.env.startServer(ctx, logPath, srv.binary, srv.commandLine()...)
	if err != nil {
		return err
	}
	srv.proc = proc

	hasBegun := func() bool { return logContains(logPath, migrationBeginsText) }
	if err := proc.pollWhileRunning(ctx, "dedup IDs are migrated", hasBegun); err != nil {
		return err
	}
	return r.sleepUpTo(ctx, 60*time.Millisecond)
}

// installOldData durably replaces the data of the stopped server with oldData.
func (r *powerCutRun) installOldData() error {
	archive, err := zip.NewReader(bytes.NewReader(oldData), int64(len(oldData)))
	if err != nil {
		return err
	}

	dir := r.members[0].data
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.CopyFS(dir, archive); err != nil {
		return err
	}
	return r.disks[0].Sync()
}

// checkOldData sends every dedup ID of oldData again, and then takes its jobs. A forgotten ID adds a job.
func (r *powerCutRun) checkOldData(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	sendDuplicate := func(i int) { conn.AppendSet(fmt.Appendf(nil, "old/dedup=%0128d", i), noFlags, []byte("duplicate")) }
	readReply := func(int) error { return conn.ReadStored() }
	if err := pipelined(conn, oldJobs, sendDuplicate, readReply); err != nil {
		return err
	}

	bodies := make(map[string]int)
	if err := r.drain(ctx, "old", func(body []byte) { bodies[string(body)]++ }); err != nil {
		return err
	}
	if bodies["old"] != oldJobs || len(bodies) != 1 {
		return fmt.Errorf("the queue old has these numbers of each body: %v, but should have %d of \"old\"", bodies, oldJobs)
	}
	return nil
}

// logContains reports whether the log file at path has text so far.
func logContains(path, text string) bool {
	content, _ := os.ReadFile(path)
	return bytes.Contains(content, []byte(text))
}

// pollWhileRunning waits until condition is true, and fails if the process exits. what describes the condition, for the
// error when ctx ends.
func (p *process) pollWhileRunning(ctx context.Context, what string, condition func() bool) error {
	err := poll(ctx, what, func() bool { return condition() || p.exited() })
	if err != nil {
		return err
	}

	if p.exited() {
		return fmt.Errorf("the server exited: %s", p.logTail())
	}
	return nil
}

// backUpUntilCut sets up a power cut while "qserver backup" writes to the server's disk, and returns when the power
// should be cut. After the recovery, every backup that had succeeded must exist, and every one that exists must pass
// "qserver check".
func (r *powerCutRun) backUpUntilCut(ctx context.Context) error {
	srv := r.members[0]
	var files []string
	r.checkRecovery = func(ctx context.Context) error { return r.checkBackups(ctx, srv.binary, files) }

	// duringActivity calls this twice: first to time a backup, and then for the one that the cut should interrupt.
	startBackup := func() (hasEnded func() bool, err error) {
		dir, err := os.MkdirTemp(r.disks[0].Path(), "backup-")
		if err != nil {
			return nil, err
		}

		file := filepath.Join(dir, "queues.backup")
		files = append(files, file)
		return r.beginBackup(ctx, srv, file)
	}
	return r.duringActivity(ctx, startBackup)
}

// beginBackup starts a backup of srv to file, whose directory must be empty, and waits for its first write.
func (r *powerCutRun) beginBackup(ctx context.Context, srv *server, file string) (ended func() bool, err error) {
	outsideDisk := filepath.Dir(r.disks[0].Path()) // so that the log survives the cut
	logPath := filepath.Join(outsideDisk, "backup.log")
	backup, err := startProcess(ctx, logPath, srv.binary, "backup", file, "-admin", srv.admin)
	if err != nil {
		return nil, err
	}

	// The backup process is killed with the server. If it has no exit code, the cut has interrupted it.
	r.otherProcesses = append(r.otherProcesses, backup)
	r.wasInterrupted = func() bool { return backup.cmd.ProcessState.ExitCode() < 0 }

	dir := filepath.Dir(file)
	err = poll(ctx, "the backup writes", func() bool {
		outputDir := &server{data: dir} // only to measure the directory
		written, _ := outputDir.diskUsage()
		return written.total() > 0 || backup.exited()
	})
	return backup.exited, err
}

// checkBackups verifies the output file of each backup process. Only an interrupted backup may have none.
func (r *powerCutRun) checkBackups(ctx context.Context, binary string, files []string) error {
	for i, file := range files {
		backup := r.otherProcesses[i]
		if backup.cmd.ProcessState.ExitCode() > 0 {
			return fmt.Errorf("backup %d failed before the cut: %s", i+1, backup.logTail())
		}

		_, statErr := os.Stat(file)
		interrupted := backup.err != nil
		if interrupted && errors.Is(statErr, os.ErrNotExist) {
			continue
		}

		check := exec.CommandContext(ctx, binary, "check", file)
		if out, err := check.CombinedOutput(); err != nil {
			return fmt.Errorf("backup %d: qserver check: %w: %s", i+1, err, out)
		}
	}
	return nil
}
