//go:build e2e

package workers

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// phpSite is one process of PHP's built-in web server, which keeps persistent streams as PHP-FPM does.
type phpSite struct {
	*trial
	address, page string
	process       *harness.Process
}

// startPHPSite serves the application of a PHP command, whose last argument it replaces.
func startPHPSite(c *trial, cmd *exec.Cmd, url string) phpSite {
	s := phpSite{trial: c, address: harness.FreeAddress(c), page: filepath.Join(c.TempDir(), "page")}
	cmd.Args = append(cmd.Args[:len(cmd.Args)-1], "-d", "display_errors=1", "-d", "html_errors=0", "-S", s.address, "page.php")
	cmd.Env = append(cmd.Env, "TEST_PAGE="+s.page, "QSERVER_URL="+url, "PERSISTENT=true")
	s.process = c.spawn(cmd)
	harness.WaitListening(c, s.address)
	return s
}

// request runs code in a web request, whose output must contain want.
func (s phpSite) request(code, want string) string {
	s.Helper()
	s.must(os.WriteFile(s.page, []byte(code), 0o600))
	response, err := (&http.Client{Timeout: harness.Timeout}).Get("http://" + s.address)
	s.must(err)
	defer response.Body.Close()
	out, err := io.ReadAll(response.Body)
	s.must(err)
	if !strings.Contains(string(out), want) {
		s.Fatalf("%s\nprinted %q, want %q", code, out, want)
	}
	return string(out)
}

// sockets runs code in a web request, which must keep so many persistent sockets, and returns their addresses.
func (s phpSite) sockets(code string, count int) string {
	s.Helper()
	out := s.request(code+"printSockets();", "")
	if len(strings.Fields(out)) != count {
		s.Fatalf("%s\nprinted %q, want %d sockets", code, out, count)
	}
	return out
}

func (s phpSite) wantReuse(code string, count int) {
	s.Helper()
	if first, second := s.sockets(code, count), s.sockets(code, count); first != second {
		s.Errorf("%s\nused %s and then %s, want the same", code, first, second)
	}
}

func TestPHPPersistentConnections(t *testing.T) {
	t.Parallel()
	const enqueue = `($client = client())->enqueue('jobs', 'next');`
	// The request dies of a fatal error, which runs no destructor, after it has sent that much of its enqueue.
	const die = `namespace Qserver\Internal;
		function fwrite($stream, $data) {
			$written = \fwrite($stream, $data[0] === 'm' ? substr($data, 0, %s) : $data);
			return $data[0] === 'm' ? eval('function strlen() {}') : $written;
		}
		\client()->enqueue('jobs', 'begun' . str_repeat('x', strlen('stats qserver')));`
	for name, test := range map[string]func(phpSite){
		"each client has its own, also after a cancel or a restart": func(s phpSite) {
			s.wantReuse(`($a = client())->enqueue('jobs', ''); $a->cancel('jobs', 'k'); $a->counts('jobs');`+enqueue+enqueue, 2)
			s.server.Stop()
			s.server.Start()
			s.wantReuse(`($client = client())->cancel('jobs', 'k');`, 1)
		},
		"a half-sent body is not completed": func(s phpSite) {
			s.sockets(enqueue, 1)
			s.request(fmt.Sprintf(die, `-strlen("stats qserver\r\n")`), "Cannot redeclare")
			s.sockets(enqueue, 1)
			var list struct{ Messages []apitypes.Message }
			s.api("GET", "queues/jobs/messages", nil, &list)
			if len(list.Messages) != 2 || slices.ContainsFunc(list.Messages, func(m apitypes.Message) bool { return m.Body != "next" }) {
				s.Errorf("got %+v, want only the two whole messages", list.Messages)
			}
		},
		"an unread reply confirms nothing": func(s phpSite) {
			s.sockets(enqueue, 1)
			s.request(fmt.Sprintf(die, "null"), "Cannot redeclare")
			s.request(`client()->enqueue('jobs', str_repeat('x', 600_000));`, "TooLargeException")
		},
		"other settings get another": func(s phpSite) {
			kept := s.sockets(enqueue, 1)
			const changed = `client(preg_replace('%s', '%s', getenv('QSERVER_URL')))->enqueue('jobs', '');`
			s.request(fmt.Sprintf(changed, "/s3cret/", "wrong"), "AuthenticationException")
			s.request(fmt.Sprintf(changed, "/&ca=.*/", ""), "certificate verify failed")
			s.request(enqueue+"printSockets();", kept)
		},
		"a deploy keeps it, and a changed CA file replaces it": func(s phpSite) {
			// Copies the CA file to a release directory, and appends some text.
			const deploy = `[$url, $ca] = explode('&ca=', getenv('QSERVER_URL'));
				$copy = '%s/' . basename($ca);
				file_put_contents($copy, file_get_contents($ca) . '%s');
				($client = client("$url&ca=" . rawurlencode($copy)))->enqueue('jobs', '');`
			first := s.sockets(fmt.Sprintf(deploy, s.TempDir(), ""), 1)
			if second := s.sockets(fmt.Sprintf(deploy, s.TempDir(), ""), 1); second != first {
				s.Errorf("the next release used %s, want %s", second, first)
			}
			if renewed := s.sockets(fmt.Sprintf(deploy, s.TempDir(), "# renewed"), 1); renewed == first {
				s.Errorf("%s was reused with another CA file", first)
			}
			if again := s.sockets(enqueue, 1); again == first {
				s.Errorf("%s stayed open beside its replacement", first)
			}
		},
		"a name may end in a dot": func(s phpSite) {
			// Not every resolver knows "localhost.", so this supplies its address.
			s.request(fmt.Sprintf(`client();
				$url = Qserver\Url::parse(getenv('QSERVER_URL'));
				$address = new Qserver\Internal\Address(0, 'localhost.:1', '%s');
				Qserver\Internal\Connection::open($url, $address, 600)->logIn();
				echo 'logged in';`, s.server.Addr), "logged in")
		},
		"a fork gets another": func(s phpSite) {
			kept := s.sockets(enqueue, 1)
			out := s.request(`if (pcntl_fork() === 0) {`+enqueue+`
				printSockets(); while (@ob_end_flush()); posix_kill(getmypid(), SIGKILL);
			} pcntl_wait($status);`, "127.0.0.1:")
			if !strings.HasPrefix(out, "127.0.0.1:") || strings.HasPrefix(out, kept) {
				s.Errorf("the child printed %q, want another socket than %s", out, kept)
			}
		},
		"a reservation ends with its request": func(s phpSite) {
			s.request(`($a = client())->enqueue('jobs', 'held'); echo $a->reserve('jobs', lease: 0)->body;`, "held")
			s.await("the release", func() bool { return s.counts("jobs").Ready == 1 })
		},
		"a frozen server is left and not tried again": func(s phpSite) {
			var frozen atomic.Bool
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			s.must(err)
			first := s.proxyOn(listener, func(bool, []byte) bool {
				if frozen.Swap(false) { // a new connection must not hang: a stall of the second server can cause one
					<-s.Context().Done()
				}
				return true
			})
			both := fmt.Sprintf(`setShortTimeout(%d);
				($client = client(str_replace('@', '@%s,', getenv('QSERVER_URL'))))->enqueue('jobs', '');`, shortLimit, listener.Addr())
			s.sockets(both, 1)
			frozen.Store(true)
			before := first.accepted.Load()
			if second := s.sockets(both, 1); s.sockets(both, 1) != second || first.accepted.Load() > before {
				s.Error("the requests did not stay on one connection to the second server")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, dir := newTrial(t, subject{}), t.TempDir()
			ca := harness.NewAuthority(t, dir, "ca")
			cert, key := ca.Issue(t, dir, "server", 2)
			c.serve("-auth-file", c.authFile(), "-tls-cert", cert, "-tls-key", key, "-max-item-size", "512KiB")
			test(startPHPSite(c, phpCommand(t, ""), "qservers://bob:s3cret@"+c.server.Addr+"?timeout=600&retry=0&ca="+ca.File))
		})
	}
}

func TestPHPFrameworksKeepConnections(t *testing.T) {
	t.Parallel()
	c := newTrial(t, subject{})
	c.serve()
	url := patientURL(c.server.Addr)
	startPHPSite(c, artisan(t, harness.Stable), url).wantReuse(`
		(require 'bootstrap/app.php')->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();
		app('queue')->connection('custom')->pushRaw('{}', 'jobs');`, 1)
	startPHPSite(c, symfonyConsole(t, harness.Stable, workerOptions{url: url}), url).wantReuse(`
		($kernel = require 'bootstrap.php')->boot();
		$stamp = new Symfony\Component\Messenger\Stamp\TransportNamesStamp(['jobs']);
		$kernel->getContainer()->get('messenger.default_bus')->dispatch(new App\Task(''), [$stamp]);`, 1)
}
