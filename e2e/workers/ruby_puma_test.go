//go:build e2e

package workers

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestPumaPlugin covers Puma 6 in the stable environment, and the renamed events of later versions in the newest.
func TestPumaPlugin(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name            string
		command, config string
		run             func(*pumaSite)
	}{
		{"hot restart and SIGTERM", "bin/rails server", "workers 0",
			func(s *pumaSite) { s.restartAndStop(syscall.SIGUSR2, syscall.SIGTERM) }},
		{"phased restart and Ctrl-C", "bundle exec puma", "workers 1; preload_app! false",
			func(s *pumaSite) { s.restartAndStop(syscall.SIGUSR1, syscall.SIGINT) }},
		{"failures", "bundle exec puma", "workers 1; preload_app!", (*pumaSite).failures},
	} {
		for _, env := range railsEnvironments {
			t.Run(string(env)+"/"+tt.name, func(t *testing.T) {
				if env.Repeats(harness.Stable) {
					testmode.NeedFull(t)
				}
				t.Parallel()
				s := &pumaSite{trial: newTrial(t, subject{}), address: harness.FreeAddress(t)}
				s.serve()
				argv := strings.Fields(tt.command)
				s.cmd = withLazyLoading(railsCommand(t, env, patientURL(s.server.Addr), argv[0], argv[1:]...))
				s.install(tt.config)
				tt.run(s)
			})
		}
	}
}

// pumaSite is a copy of the generated application that uses the plugin.
type pumaSite struct {
	*trial
	cmd     *exec.Cmd
	address string
}

// pumaSignalFix avoids a hang that Puma 6.6 and 8.0 have on Ruby 3.3, also without the plugin: https://github.com/puma/puma/issues/3677.
// A signal handler writes to a pipe, which the server's thread then closes. If the write has not returned yet, the close never
// does. write_nonblock keeps Ruby's global lock, so the two cannot overlap.
const pumaSignalFix = `require "puma/server"
Puma::Server.prepend(Module.new do
  def notify_safely(message)
    @notify&.write_nonblock(message)
  rescue IOError, Errno::EPIPE
    nil # the server is already stopping
  end
end)
`

func (s *pumaSite) install(config string) {
	dir := filepath.Join(s.TempDir(), "shop")
	cp := exec.Command("sh", "-c", `mkdir "$0" && cp -R app bin config config.ru Gemfile* "$0" && cp ../actions.rb "$0/.."`, dir)
	cp.Dir, s.cmd.Dir = s.cmd.Dir, dir
	s.must(cp.Run())
	s.cmd.Env = append(s.cmd.Env, "DISABLE_BOOTSNAP=1")
	config += fmt.Sprintf("\nbind 'tcp://%s'\nraise_exception_on_sigterm false\nplugin :qserver\n", s.address)
	s.write("config/puma.rb", pumaSignalFix+config)
	s.write("config.ru", "require_relative 'config/environment'\nrun ->(_) { [200, {}, []] }\n")
	s.write("config/sidekiq.yml", "{queues: [jobs], concurrency: 1, timeout: 600}")
	s.deploy("old")
}

func (s *pumaSite) write(name, text string) {
	s.must(os.WriteFile(filepath.Join(s.cmd.Dir, name), []byte(text), 0o644))
}

// deploy makes each job log the version, its supervisor's ID, and the number of listening sockets in its process.
func (s *pumaSite) deploy(version string) {
	s.write("app/jobs/site_job.rb", `class SiteJob < ConformanceJob
  before_perform do
    listeners = (3..255).count { |fd| Socket.for_fd(fd).tap { _1.autoclose = false }.getsockopt(:SOCKET, :ACCEPTCONN).bool rescue false }
    File.write(ENV["TEST_LOG"], "version `+version+`\nsupervisor #{Process.ppid}\nlisteners #{listeners}\n", mode: "a")
  end
end`)
}

// startSiteJob waits until the job runs, and returns its supervisor's ID.
func (s *pumaSite) startSiteJob(job string) string {
	s.Helper()
	s.putRaw("jobs", fmt.Sprintf(`{"job_class": "SiteJob", "job_id": "1", "arguments": [%q]}`, job))
	s.awaitEvent("start", job, 1)
	pids := s.logged("supervisor ")
	return pids[len(pids)-1]
}

func (s *pumaSite) awaitPage() {
	s.Helper()
	s.await("a page", func() bool {
		response, err := http.Get("http://" + s.address)
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
}

// start waits for Puma's boot. The supervisor's follows, and takes as long again.
func (s *pumaSite) start() *workerProcess {
	s.Helper()
	puma := s.startWorker(s.cmd)
	s.awaitPage()
	return puma
}

// restartAndStop keeps a job running, for which the restart must not wait, but the exit must.
func (s *pumaSite) restartAndStop(restart, stop syscall.Signal) {
	puma := s.start()
	job, finish := s.blockingJob()
	first := s.startSiteJob(job)
	s.deploy("new")
	puma.Signal(restart)
	second := s.startSiteJob("second")
	s.awaitPage()
	if got := fmt.Sprint(s.logged("version "), s.logged("listeners ")); got != "[old new] [0 0]" {
		s.Errorf("the jobs' versions and listening sockets are %s", got)
	}
	puma.signal(stop, true)
	s.await("the idle supervisor's exit", func() bool { return !processRuns(second) })
	s.settle()
	if !puma.Running() {
		s.Error("Puma exited before the job had finished")
	}
	finish()
	puma.WantExit(0)
	if processRuns(first) || strings.Contains(puma.Output(), "NO JOBS") {
		s.Errorf("a supervisor has remained or failed:\n%s", puma.Output())
	}
	s.wantStopped(2, 0)
}

func (s *pumaSite) failures() {
	s.server.Stop()
	s.write("config/queue.yml", "")
	puma := s.start()
	puma.awaitOutput("the application has config/queue.yml and config/sidekiq.yml")
	s.must(os.Remove(filepath.Join(s.cmd.Dir, "config/queue.yml")))
	puma.awaitOutput("NO JOBS ARE RUNNING")
	puma.awaitOutput("qserver is unavailable")
	s.awaitPage()
	s.server.Start()

	job, finish := s.blockingJob()
	pid, err := strconv.Atoi(s.startSiteJob(job))
	s.must(err)
	s.must(syscall.Kill(pid, syscall.SIGKILL))
	s.awaitEvent("start", job, 2)

	puma.signal(syscall.SIGKILL, false)
	finish()
	s.await("the orphan's exit", func() bool { return !processRuns(s.logged("supervisor ")[1]) })
	s.awaitEvent("end", job, 1)
}
