package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// startTimeout limits the wait for a server to become ready. It is long because recovery time is measured too.
const startTimeout = 5 * time.Minute

// A process is a child process of bench, usually a server.
type process struct {
	cmd  *exec.Cmd
	log  string        // path of the file with its output
	done chan struct{} // closed when it has exited
	err  error         // result of cmd.Wait; valid once done is closed

	peakAnon size // the highest sample, startup included
}

// startProcess starts the program at path and appends its output to logPath. The program is killed when ctx is
// canceled.
func startProcess(ctx context.Context, logPath, path string, args ...string) (*process, error) {
	logFile, err := os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer logFile.Close()

	proc := &process{cmd: exec.CommandContext(ctx, path, args...), log: logPath, done: make(chan struct{})}
	proc.cmd.Stdout = logFile
	proc.cmd.Stderr = logFile
	if err := proc.cmd.Start(); err != nil {
		return nil, err
	}

	go func() {
		proc.err = proc.cmd.Wait()
		close(proc.done)
	}()
	return proc, nil
}

// await polls ready every 2 ms. If the process exits first, or is killed after startTimeout, the error includes the
// end of its output.
func (p *process) await(ctx context.Context, ready func() bool) error {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()

	timeout := time.After(startTimeout)
	for !ready() {
		select {
		case <-tick.C:
			p.sampleAnon()
		case <-p.done:
			return fmt.Errorf("it exited at once (%v): %s", p.err, p.logTail())
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-timeout:
			p.kill()
			return fmt.Errorf("not ready after %s: %s", startTimeout, p.logTail())
		}
	}
	return nil
}

// stop sends SIGTERM and waits for the process to exit. It returns an error if the exit code reports a failure, or if
// it has to kill the process after a minute.
func (p *process) stop() error {
	p.cmd.Process.Signal(syscall.SIGTERM) // This does nothing if it has already exited.
	select {
	case <-p.done:
	case <-time.After(time.Minute):
		p.kill()
		return fmt.Errorf("%s did not exit within a minute of SIGTERM", p.cmd.Path)
	}

	hasErrorCode := p.cmd.ProcessState.ExitCode() > 0
	isNATS := filepath.Base(p.cmd.Path) == "nats-server" // It exits with 1 on SIGTERM.
	if hasErrorCode && !isNATS {
		return fmt.Errorf("%s: %w: %s", p.cmd.Path, p.err, p.logTail())
	}
	return nil
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	p.cmd.Process.Kill()
	<-p.done
}

// freeze stops processes with SIGSTOP, and waits until they run no more code. Without /proc it does not wait.
func freeze(ctx context.Context, processes []*process) error {
	for _, proc := range processes {
		proc.cmd.Process.Signal(syscall.SIGSTOP)
	}

	return inParallel(processes, func(proc *process) error {
		return eventually(ctx, proc.cmd.Path+" stops", proc.isStopped)
	})
}

// These match the state in /proc/PID/stat, which follows the program's name, as in "42 (qserver) T ...".
const (
	stateRunning  = ") R "
	stateSleeping = ") S "
	stateStopped  = ") T "
	stateTraced   = ") t "
)

// isStopped reports whether SIGSTOP has taken effect. It also returns true if the process's state cannot be read.
func (p *process) isStopped() bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
	if err != nil || bytes.Contains(stat, []byte(stateStopped)) {
		return true
	}

	// Under strace, a stopped process shows as traced. So does a single thread whose fsync is being delayed, so check
	// the other threads too.
	return bytes.Contains(stat, []byte(stateTraced)) && !p.hasActiveThread()
}

// hasActiveThread reports whether a thread runs, or sleeps interruptibly.
func (p *process) hasActiveThread() bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.cmd.Process.Pid))
	return slices.ContainsFunc(threads, func(path string) bool {
		stat, _ := os.ReadFile(path)
		return bytes.Contains(stat, []byte(stateRunning)) || bytes.Contains(stat, []byte(stateSleeping))
	})
}

func (p *process) exited() bool { return isClosed(p.done) }

// isClosed reports whether done is closed, without blocking. Nothing may be sent on done.
func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// logTail returns the last 1,000 bytes of what the process printed.
func (p *process) logTail() string {
	output, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}

	const tailBytes = 1000
	start := max(0, len(output)-tailBytes)
	return string(bytes.TrimSpace(output[start:]))
}

// memory is what a process occupies: resident, anonymous, and the highest resident since the last resetPeak.
type memory struct{ RSS, Anon, Peak size }

// memory reads the process's memory usage from /proc. It fails on systems other than Linux.
func (p *process) memory() (used memory, err error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if err != nil {
		return used, fmt.Errorf("memory: %w", err)
	}

	for line := range strings.Lines(string(status)) {
		name, value, _ := strings.Cut(line, ":")
		switch name {
		case "VmRSS":
			used.RSS = parseKilobytes(value)
		case "RssAnon":
			used.Anon = parseKilobytes(value)
		case "VmHWM": // the high-water mark of VmRSS
			used.Peak = parseKilobytes(value)
		}
	}
	return used, nil
}

// parseKilobytes converts a value such as " 1024 kB" to bytes.
func parseKilobytes(value string) size {
	digits := strings.TrimSuffix(strings.TrimSpace(value), " kB")
	kilobytes, _ := strconv.ParseInt(digits, 10, 64)
	return size(kilobytes) * 1024
}

// sampleAnon updates and returns the peak of anonymous memory, which the kernel does not track. p.peakAnon has no lock,
// so calls must not overlap with each other or with await.
func (p *process) sampleAnon() size {
	if used, err := p.memory(); err == nil {
		p.peakAnon = max(p.peakAnon, used.Anon)
	}
	return p.peakAnon
}

// resetPeak restarts the measurement of memory.Peak. If that is not permitted, the peak covers the process's lifetime.
func (p *process) resetPeak() {
	const resetPeakRSS = "5" // see clear_refs in proc(5)
	path := fmt.Sprintf("/proc/%d/clear_refs", p.cmd.Process.Pid)
	os.WriteFile(path, []byte(resetPeakRSS), 0)
}

// usage is the disk space of a data directory in bytes, counted from allocated blocks as du does.
type usage struct{ Log, Rest size }

func (u usage) total() size { return u.Log + u.Rest }

// diskUsage returns the disk space that is allocated to the server's data directory, split into qserver's update log
// and the rest. It skips files that are deleted during the scan.
func (s *server) diskUsage() (used usage, err error) {
	err = filepath.WalkDir(s.data, func(path string, entry fs.DirEntry, err error) error {
		if os.IsNotExist(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return nil
		}

		inUpdateLog := filepath.Base(filepath.Dir(path)) == "ulog"
		if inUpdateLog {
			used.Log += allocatedSize(entry)
		} else {
			used.Rest += allocatedSize(entry)
		}
		return nil
	})
	return used, err
}

// allocatedSize returns the disk space of a file's blocks, or 0 if the file was deleted after it was listed.
func allocatedSize(file fs.DirEntry) size {
	info, err := file.Info()
	if err != nil {
		return 0
	}

	const blockSize = 512 // the unit of stat.Blocks, whatever the file system
	stat := info.Sys().(*syscall.Stat_t)
	return size(stat.Blocks) * blockSize
}

// http sends a request to the server's HTTP port and returns the response body. Any status but 200 is an error.
func (s *server) http(ctx context.Context, method, path string) ([]byte, error) {
	var body bytes.Buffer
	err := httpDo(ctx, method, s.adminURL(path), "", &body)
	return body.Bytes(), err
}

// command runs a qserver subcommand against the server, for operations that need more permissions than plain HTTP has.
func (s *server) command(ctx context.Context, args ...string) error {
	args = slices.Insert(args, 1, "-admin", s.admin) // after the subcommand's name

	out, err := exec.CommandContext(ctx, s.binary, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("qserver %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// limitDeliveries sets max_deliveries to limit for all queues.
func (s *server) limitDeliveries(ctx context.Context, limit int) error {
	url := s.adminURL("/api/v1/patterns/*/settings")
	settings := fmt.Sprintf(`{"max_deliveries": %d}`, limit)
	return httpDo(ctx, http.MethodPatch, url, settings, io.Discard)
}

// httpDo sends an HTTP request with an optional JSON body, and copies the response body to w. Any status but 200 is an
// error.
func httpDo(ctx context.Context, method, url, jsonBody string, w io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(jsonBody))
	if err != nil {
		return err
	}
	if jsonBody != "" {
		req.Header.Set("Content-Type", "application/json")
	}

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(resp.Body)
		return fmt.Errorf("%s %s: %s: %.200s", method, url, resp.Status, body)
	}

	_, err = io.Copy(w, resp.Body)
	return err
}

// queuesPage is the part of the response to GET /api/v1/queues that bench uses.
type queuesPage struct {
	Queues []pageQueue `json:"queues"`
	Next   string      `json:"next"` // where the next page is
}

type pageQueue struct {
	Name  string `json:"name"`
	Items int64  `json:"items"`
}

// getJSON gets path from the server's HTTP port, and decodes the JSON response. It also returns the response's size.
func getJSON[T any](ctx context.Context, srv *server, path string) (value T, bodyBytes int, err error) {
	body, err := srv.http(ctx, http.MethodGet, path)
	if err != nil {
		return value, len(body), err
	}

	err = json.Unmarshal(body, &value)
	return value, len(body), err
}

// A phaseRecorder adds a table row for each phase of a scenario, with its duration and the server's memory and disk usage.
type phaseRecorder struct {
	*server
	e          *env
	phaseTable *table
	empty      memory // of the first phase
}

// newPhaseRecorder adds an empty table of the server's memory and disk usage to the report, and returns the recorder
// that fills it.
func (e *env) newPhaseRecorder(srv *server) *phaseRecorder {
	results := e.table(srv.name+": memory and disk by phase",
		"phase", "messages", "took", "a second", "RSS", "anonymous", "peak RSS", "log on disk", "rest on disk")
	return &phaseRecorder{server: srv, e: e, phaseTable: results}
}

// noMessages is the count of a phase that has no rate to report.
const noMessages = 0

// phase times the callback do, which handles messageCount messages. It then adds a row with the duration and the
// server's memory and disk usage.
func (w *phaseRecorder) phase(name string, messageCount int64, do func() error) error {
	w.proc.resetPeak()
	began := time.Now()
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	return w.row(name, messageCount, time.Since(began))
}

// row adds a table row for a finished phase that handled messageCount messages, with the server's current memory and
// disk usage. If messageCount is 0, the cells for the count and the rate stay empty.
func (w *phaseRecorder) row(name string, messageCount int64, took time.Duration) error {
	mem, err := w.proc.memory()
	if err != nil {
		return err
	}
	disk, err := w.diskUsage()
	if err != nil {
		return err
	}

	// Keep the memory of the first phase, in which the server is empty.
	if len(w.phaseTable.Rows) == 0 {
		w.empty = mem
	}

	var messages, perSecond any
	if messageCount > 0 {
		messages = count(messageCount)
		perSecond = rate(float64(messageCount) / took.Seconds())
	}
	w.phaseTable.row(name, messages, duration(took), perSecond, mem.RSS, mem.Anon, mem.Peak, disk.Log, disk.Rest)
	return nil
}

// Values for the parameter kill of restart.
const (
	withSIGKILL = true
	withSIGTERM = false
)

// restart stops the server, with SIGKILL if kill is set and otherwise with SIGTERM, and starts it on the same data. It
// adds a row with the startup time and reconnects workload.
func (w *phaseRecorder) restart(ctx context.Context, workload *load, kill bool) error {
	name := "start after SIGTERM"
	if kill {
		name = "start after kill -9"
	}

	if err := w.server.restart(ctx, w.e, kill); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	if err := w.row(name, noMessages, w.startupTime); err != nil {
		return err
	}
	return workload.reconnect(ctx)
}

// checkpointNow is the endpoint that responds once the server has checkpointed all its records.
const checkpointNow = "/rpc/synchronize?hard=1"
