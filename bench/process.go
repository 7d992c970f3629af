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

// startTimeout is how long a server may take until it answers; a long recovery is part of what is measured.
const startTimeout = 5 * time.Minute

// A process is a server that was started here.
type process struct {
	cmd  *exec.Cmd
	log  string        // file with what it printed
	done chan struct{} // closed when it has ended
	err  error         // how it ended; valid once done is closed

	peakAnon size // the highest sample, startup included
}

// startProcess starts a program whose output goes to the end of a file. It is killed when ctx ends.
func startProcess(ctx context.Context, log, path string, args ...string) (*process, error) {
	f, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	p := &process{cmd: exec.CommandContext(ctx, path, args...), log: log, done: make(chan struct{})}
	p.cmd.Stdout, p.cmd.Stderr = f, f
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		p.err = p.cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// await polls ready every 2 ms. If the process ends first, or takes too long, the error has the end of its output.
func (p *process) await(ctx context.Context, ready func() bool) error {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	limit := time.After(startTimeout)
	for !ready() {
		select {
		case <-tick.C:
			p.sampleAnon()
		case <-p.done:
			return fmt.Errorf("it exited at once (%v): %s", p.err, p.tail())
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-limit:
			p.kill()
			return fmt.Errorf("not ready after %s: %s", startTimeout, p.tail())
		}
	}
	return nil
}

// stop ends the process by SIGTERM and waits; after a minute it is killed, which is an error.
func (p *process) stop() error {
	p.cmd.Process.Signal(syscall.SIGTERM) // which does nothing when it has ended already
	select {
	case <-p.done:
	case <-time.After(time.Minute):
		p.kill()
		return fmt.Errorf("%s did not exit within a minute of SIGTERM", p.cmd.Path)
	}
	if code := p.cmd.ProcessState.ExitCode(); code > 0 && filepath.Base(p.cmd.Path) != "nats-server" { // whose code is 1
		return fmt.Errorf("%s: %w: %s", p.cmd.Path, p.err, p.tail())
	}
	return nil
}

// kill ends the process by SIGKILL and waits until it is gone.
func (p *process) kill() {
	p.cmd.Process.Kill()
	<-p.done
}

// freeze stops processes with SIGSTOP, and waits until they run no more code. Without /proc it does not wait.
func freeze(ctx context.Context, all []*process) error {
	for _, p := range all {
		p.cmd.Process.Signal(syscall.SIGSTOP)
	}
	return together(all, func(p *process) error {
		return eventually(ctx, p.cmd.Path+" stops", func() bool {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
			return err != nil || bytes.Contains(stat, []byte(") T ")) || bytes.Contains(stat, []byte(") t ")) && !p.hasActiveThread()
		})
	})
}

// hasActiveThread reports whether a thread runs, or sleeps interruptibly. Under strace a stopped process has the state "t", but so has
// a single thread whose fsync is being delayed.
func (p *process) hasActiveThread() bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.cmd.Process.Pid))
	return slices.ContainsFunc(threads, func(path string) bool {
		stat, _ := os.ReadFile(path)
		return bytes.Contains(stat, []byte(") R ")) || bytes.Contains(stat, []byte(") S "))
	})
}

// exited reports whether the process has ended.
func (p *process) exited() bool { return isClosed(p.done) }

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// tail returns the last 1,000 bytes of what the process printed.
func (p *process) tail() string {
	b, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return string(bytes.TrimSpace(b[max(0, len(b)-1000):]))
}

// memory is what a process occupies: resident, anonymous, and the highest resident since the last resetPeak.
type memory struct{ RSS, Anon, Peak size }

// memory reads /proc: an error elsewhere than on Linux.
func (p *process) memory() (m memory, err error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if err != nil {
		return m, fmt.Errorf("memory: %w", err)
	}
	for line := range strings.Lines(string(b)) {
		name, rest, _ := strings.Cut(line, ":")
		if field := map[string]*size{"VmRSS": &m.RSS, "RssAnon": &m.Anon, "VmHWM": &m.Peak}[name]; field != nil {
			n, _ := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64)
			*field = size(n) << 10
		}
	}
	return m, nil
}

// sampleAnon updates and returns the peak of anonymous memory, which the kernel does not track.
func (p *process) sampleAnon() size {
	if m, err := p.memory(); err == nil {
		p.peakAnon = max(p.peakAnon, m.Anon)
	}
	return p.peakAnon
}

// resetPeak begins a new measurement of memory.Peak. Without the permission for that it goes on since the start of the process.
func (p *process) resetPeak() {
	os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.cmd.Process.Pid), []byte("5"), 0)
}

// usage is what a data folder occupies on the disk, in allocated blocks as du counts them.
type usage struct{ Log, Rest size }

func (u usage) total() size { return u.Log + u.Rest }

// disk returns the usage of the server's data folder. Files that vanish meanwhile are not counted.
func (s *server) disk() (u usage, err error) {
	err = filepath.WalkDir(s.data, func(path string, d fs.DirEntry, err error) error {
		if os.IsNotExist(err) || err == nil && d.IsDir() {
			return nil
		}
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return nil // gone since
		}
		n := size(info.Sys().(*syscall.Stat_t).Blocks) * 512
		if filepath.Base(filepath.Dir(path)) == "ulog" {
			u.Log += n
		} else {
			u.Rest += n
		}
		return nil
	})
	return u, err
}

// http asks the server's HTTP port. Any answer but 200 is an error.
func (s *server) http(ctx context.Context, method, path string) ([]byte, error) {
	var body bytes.Buffer
	err := httpDo(ctx, method, "http://"+s.admin+path, "", &body)
	return body.Bytes(), err
}

// command runs a command of qserver that asks the server to do something, which needs more rights than plain HTTP.
func (s *server) command(ctx context.Context, args ...string) error {
	args = slices.Insert(args, 1, "-admin", s.admin)
	if out, err := exec.CommandContext(ctx, s.binary, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("qserver %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

// limitDeliveries gives all queues of the server a setting.
func (s *server) limitDeliveries(ctx context.Context, n int) error {
	return httpDo(ctx, http.MethodPatch, "http://"+s.admin+"/api/v1/patterns/*/settings", fmt.Sprintf(`{"max_deliveries": %d}`, n), io.Discard)
}

// httpDo copies the response body to w. Any status but 200 is an error.
func httpDo(ctx context.Context, method, url, json string, w io.Writer) error {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(json))
	if err != nil {
		return err
	}
	if json != "" {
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

// queuesPage is an answer of GET /api/v1/queues, as far as it is read here.
type queuesPage struct {
	Queues []pageQueue `json:"queues"`
	Next   string      `json:"next"` // where the next page is
}

type pageQueue struct {
	Name  string `json:"name"`
	Items int64  `json:"items"`
}

// getJSON decodes a response of the HTTP port, and also returns its size.
func getJSON[T any](ctx context.Context, s *server, path string) (v T, bytes int, err error) {
	body, err := s.http(ctx, http.MethodGet, path)
	if err == nil {
		err = json.Unmarshal(body, &v)
	}
	return v, len(body), err
}

// watch follows a server through phases, and makes a row of each: what was done, how long it took, and what the server then
// occupies in memory and on the disk.
type watch struct {
	*server
	e     *env
	t     *table
	empty memory // of the first phase
	most  memory // highest of each figure
}

func (e *env) watch(s *server) *watch {
	return &watch{server: s, e: e, t: e.table(s.name+": memory and disk by phase", "phase", "messages", "took", "a second",
		"RSS", "anonymous", "peak RSS", "log on disk", "rest on disk")}
}

// phase runs do, which handles n messages (0: none), and adds a row.
func (w *watch) phase(name string, n int64, do func() error) error {
	w.proc.resetPeak()
	began := time.Now()
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return w.row(name, n, time.Since(began))
}

func (w *watch) row(name string, n int64, took time.Duration) error {
	m, err := w.proc.memory()
	if err != nil {
		return err
	}
	disk, err := w.disk()
	if err != nil {
		return err
	}
	if len(w.t.Rows) == 0 {
		w.empty = m
	}
	w.most = memory{RSS: max(w.most.RSS, m.Peak), Anon: max(w.most.Anon, m.Anon)}
	var messages, perSecond any
	if n > 0 {
		messages, perSecond = count(n), rate(float64(n)/took.Seconds())
	}
	w.t.row(name, messages, span(took), perSecond, m.RSS, m.Anon, m.Peak, disk.Log, disk.Rest)
	return nil
}

// restart ends the server, by SIGKILL or SIGTERM, and starts it again on its data. The time is that of the start.
func (w *watch) restart(ctx context.Context, l *load, kill bool) error {
	name := map[bool]string{true: "start after kill -9", false: "start after SIGTERM"}[kill]
	if err := w.server.restart(ctx, w.e, kill); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := w.row(name, 0, w.took); err != nil {
		return err
	}
	return l.reconnect(ctx)
}

// settle waits, at most for limit, until the data folder has kept its size for two seconds and has at most want bytes (0: any number).
func (w *watch) settle(ctx context.Context, want size, limit time.Duration) (u usage, err error) {
	const still = 2 * time.Second
	began := time.Now()
	for changed := began; time.Since(began) < limit && (time.Since(changed) < still || want > 0 && u.total() > want); {
		now, err := w.disk()
		if err != nil {
			return u, err
		}
		if now != u {
			u, changed = now, time.Now()
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return u, err
		}
	}
	return u, nil
}

// checkpointNow is answered once the server has checkpointed all its records.
const checkpointNow = "/rpc/synchronize?hard=1"

// checkpoint asks the server to write what it has to its files, and waits until the folder has settled.
func (w *watch) checkpoint(ctx context.Context, limit time.Duration) (usage, error) {
	if _, err := w.http(ctx, http.MethodPost, checkpointNow); err != nil {
		return usage{}, err
	}
	return w.settle(ctx, 0, limit)
}
