//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// railsBackend is an ActiveJob backend with its server, and a producer that runs testdata/bench/rails_bench/producer.rb.
type railsBackend struct {
	key, name string // in -rails.backends, and in the tables
	adapter   string
	library   string // the file that is on Ruby's load path if it is installed
	size      int    // jobs of a round that are enqueued one by one
	bulkSize  int    // and in bulk, of each class

	t        testing.TB
	env      []string
	log      string
	versions string
	calls    io.Writer
	results  *os.File
	workers  []*harness.Process
	shape    [2]int // the processes and threads of the workers

	samples map[string][]float64 // by measure, and then by round
}

func railsBackends() []*railsBackend {
	return []*railsBackend{
		{key: "qserver", name: "qserver", adapter: "qserver", library: "qserver", size: 500, bulkSize: 2000},
		{key: "qserver-wildcard", name: "qserver, queues `*`", adapter: "qserver", library: "qserver", size: 500, bulkSize: 2000},
		{key: "sidekiq", name: "Sidekiq, Redis without persistence", adapter: "sidekiq", library: "sidekiq", size: 500, bulkSize: 2000},
		{key: "sidekiq-always", name: "Sidekiq, Redis `appendfsync always`", adapter: "sidekiq", library: "sidekiq", size: 500, bulkSize: 2000},
		{key: "solid_queue", name: "Solid Queue", adapter: "solid_queue", library: "solid_queue", size: 100, bulkSize: 200},
		{key: "delayed_job", name: "delayed_job", adapter: "delayed_job", library: "delayed_job_active_record", size: 150, bulkSize: 150},
	}
}

// startRailsBackends starts those of the selected backends that are installed, and names the others. Jobs send their requests to site.
// distance is added to each round trip to qserver or Redis.
func startRailsBackends(t testing.TB, keys []string, site string, distance time.Duration) (started []*railsBackend, missing []string) {
	all := railsBackends()
	postgres := sync.OnceValue(func() *harness.Postgres { return harness.StartPostgres(t, postgresPrograms()) })
	for _, key := range keys {
		i := slices.IndexFunc(all, func(k *railsBackend) bool { return k.key == key })
		if i < 0 {
			t.Fatalf("backend %q: expected some of %s", key, allRailsBackends)
		}
		k := all[i]
		k.t, k.log = t, filepath.Join(t.TempDir(), "log")
		k.samples = map[string][]float64{}
		if what := k.lacks(); what != "" {
			missing = append(missing, fmt.Sprintf("%s (%s is not installed)", k.name, what))
			continue
		}
		k.env = append(k.startServer(postgres, distance), "BENCH_ADAPTER="+k.adapter, "BENCH_LOG="+k.log, "BENCH_SITE="+site)
		k.startProducer()
		started = append(started, k)
	}
	for _, k := range started {
		k.call(&k.versions, "setup")
	}
	return started, missing
}

// postgresPrograms returns the directory of PostgreSQL's programs, or "".
func postgresPrograms() string {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		return ""
	}
	return filepath.Dir(found[0])
}

func (k *railsBackend) usesPostgres() bool {
	return k.adapter == "solid_queue" || k.adapter == "delayed_job"
}

// lacks names what the backend needs and the machine does not have, or returns "".
func (k *railsBackend) lacks() string {
	if k.command("ruby", "-e", "exit Gem.find_files(ARGV[0]).any?", k.library+".rb").Run() != nil {
		return "the gem " + k.library
	}
	if _, err := exec.LookPath("redis-server"); err != nil && k.adapter == "sidekiq" {
		return "redis-server"
	}
	if k.usesPostgres() && postgresPrograms() == "" {
		return "PostgreSQL"
	}
	return ""
}

// startServer returns the variables that lead the application to the server.
func (k *railsBackend) startServer(postgres func() *harness.Postgres, distance time.Duration) []string {
	const unusedDatabase = "DATABASE_URL=sqlite3::memory:?pool=50"
	switch {
	case k.usesPostgres():
		postgres().Do("postgres", "create database "+k.key)
		return []string{"DATABASE_URL=postgresql:///" + k.key + "?user=postgres&pool=50&host=" + url.QueryEscape(postgres().Dir)}
	case k.adapter == "qserver":
		server := harness.StartProgram(k.t, harness.Binary(k.t))
		return []string{unusedDatabase, "QSERVER_URL=qserver://" + distantAddress(k.t, server.Addr, distance)}
	}
	var args []string
	if k.key == "sidekiq-always" {
		args = []string{"--appendonly", "yes", "--appendfsync", "always"}
	}
	server := harness.StartRedis(k.t, harness.FreeAddress(k.t), k.t.TempDir(), args...)
	return []string{unusedDatabase, "REDIS_URL=redis://" + distantAddress(k.t, server.Addr, distance)}
}

// distantAddress returns an address at which each request reaches the server after at least the distance.
func distantAddress(t testing.TB, server string, distance time.Duration) string {
	if distance == 0 {
		return server
	}

	listener, err := net.Listen("tcp", harness.AnyPort)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	proxy := &faultProxy{}
	proxy.target.Store(server)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go proxy.relay(client, delayRequests(distance), unedited())
		}
	}()
	return listener.Addr().String()
}

// delayRequests returns the filter for one connection. A chunk that follows a full one continues the same request, and delaying it
// too would limit the throughput.
func delayRequests(delay time.Duration) proxyFilter {
	continues := false
	return func(response bool, chunk []byte) bool {
		if response {
			return true
		}

		if !continues {
			time.Sleep(delay)
		}
		continues = len(chunk) == cap(chunk)
		return true
	}
}

func (k *railsBackend) command(program string, args ...string) *exec.Cmd {
	argv := harness.Stable.Argv(k.t, program, args...)
	if rubyCore != "" {
		argv = append([]string{"taskset", "-c", rubyCore}, argv...)
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.RubyApp(k.t, harness.Stable, "testdata/bench/rails_bench")
	cmd.Env = slices.Concat(harness.Environ(), []string{"GEM_HOME=" + filepath.Join(cmd.Dir, "gems"), "RAILS_ENV=production"}, k.env)
	return cmd
}

func (k *railsBackend) startProducer() {
	cmd := k.command("ruby", "producer.rb")
	results, output, err := os.Pipe()
	if err != nil {
		k.t.Fatal(err)
	}
	defer output.Close()
	k.t.Cleanup(func() { results.Close() })
	if k.calls, err = cmd.StdinPipe(); err != nil {
		k.t.Fatal(err)
	}
	cmd.ExtraFiles = []*os.File{output}
	harness.SpawnGroup(k.t, cmd)
	k.results = results
}

// call runs a method of the producer, and stores what it returns in result.
func (k *railsBackend) call(result any, methodAndArguments ...any) {
	k.results.SetReadDeadline(time.Now().Add(5 * harness.Timeout)) // YAML takes up to minutes for a million rows
	err := json.NewEncoder(k.calls).Encode(methodAndArguments)
	if err == nil {
		err = json.NewDecoder(k.results).Decode(result)
	}
	if err != nil {
		k.t.Fatalf("%s: the producer's %v: %v", k.name, methodAndArguments, err)
	}
}

// startWorkers resumes the present workers if they have the same shape, and otherwise replaces them.
func (k *railsBackend) startWorkers(processes, threads int) {
	shape := [2]int{processes, threads}
	if k.workers != nil && k.shape == shape {
		k.signalWorkers(syscall.SIGCONT)
		return
	}
	k.killWorkers()
	k.shape = shape

	p, t := strconv.Itoa(processes), strconv.Itoa(threads)
	copies, argv := 1, []string{"ruby", "worker.rb", p, t}
	switch k.adapter {
	case "qserver":
		queue := "default"
		if k.key == "qserver-wildcard" {
			queue = "*"
		}
		copies, argv = processes, []string{"gems/bin/qserver-worker", "--concurrency", t, "environment.rb", queue}
	case "sidekiq": // its supervisor is not free software
		copies, argv = processes, []string{"sidekiq", "-r", "./environment.rb", "-c", t}
	}
	for range copies {
		k.workers = append(k.workers, harness.SpawnGroup(k.t, k.command(argv[0], argv[1:]...)))
	}
}

// signalWorkers also reaches their child processes.
func (k *railsBackend) signalWorkers(signal syscall.Signal) {
	for _, w := range k.workers {
		if !w.Running() {
			k.t.Fatalf("%s: a worker exited", k.name)
		}
		syscall.Kill(-w.Pid, signal)
	}
}

func (k *railsBackend) killWorkers() {
	k.signalWorkers(syscall.SIGKILL)
	for _, w := range k.workers {
		<-w.Ended
	}
	k.workers = nil
}

// railsJob is a line of the jobs' log. Its times are Unix times.
type railsJob struct {
	number, pid  int
	due, started float64
	objects      int // that its process has allocated so far
}

const railsLogLine = 69 // bytes

// finish waits until the jobs 0 to n-1 have run and the backend is empty, verifies that each ran once, and clears the log.
func (k *railsBackend) finish(n int) []railsJob {
	for seen, progress := 0, time.Now(); seen < n; time.Sleep(20 * time.Millisecond) {
		k.signalWorkers(0)
		if info, err := os.Stat(k.log); err == nil && int(info.Size()/railsLogLine) > seen {
			seen, progress = int(info.Size()/railsLogLine), time.Now()
		} else if time.Since(progress) > harness.Timeout {
			k.t.Fatalf("%s ran %d of %d jobs", k.name, seen, n)
		}
	}
	harness.Eventually(k.t, k.name+" holds no job", func() bool {
		var pending int
		k.call(&pending, "pending")
		return pending == 0
	})
	text, err := os.ReadFile(k.log)
	if err == nil {
		err = os.Truncate(k.log, 0)
	}
	if err != nil {
		k.t.Fatal(err)
	}
	jobs := make([]railsJob, n)
	for line := range strings.Lines(string(text)) {
		var j railsJob
		if _, err := fmt.Sscan(line, &j.number, &j.pid, &j.due, &j.started, &j.objects); err != nil {
			k.t.Fatalf("%s: log line %q: %v", k.name, line, err)
		}
		if j.number >= n || jobs[j.number].pid != 0 {
			k.t.Fatalf("%s: job %d ran twice", k.name, j.number)
		}
		jobs[j.number] = j
	}
	return jobs
}
