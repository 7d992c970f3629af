//go:build e2e

package clients

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
)

// TestLoginClients lets real clients log in, with the right password and a wrong one, over TCP, TLS and a Unix socket.
func TestLoginClients(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	dir := t.TempDir()
	users, socket := filepath.Join(dir, "users"), filepath.Join(dir, "s")
	harness.WriteAccounts(t, users, "ann", "secret")
	s := harness.StartProgram(t, program, "-auth-file", users, "-socket", socket)

	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "server", 1)
	clientCert, clientKey := ca.Issue(t, dir, "client", 2)
	overTLS := harness.StartProgram(t, program, "-auth-file", users, "-tls-cert", cert, "-tls-key", key)
	closed := harness.StartProgram(t, program, "-tls-cert", cert, "-tls-key", key, "-tls-ca", ca.File)

	for _, tt := range []struct {
		name    string
		command func(t *testing.T) []string
		address string
		rest    []string // behind user and password
	}{
		{"PHP Unix socket", func(t *testing.T) []string { return []string{harness.NeedPHP(t), "testdata/login.php"} }, socket, nil},
		{"pylibmc SASL", func(t *testing.T) []string { return needLoginPython(t, "pylibmc") }, s.Port(), nil},
		{"pymemcache", func(t *testing.T) []string { return needLoginPython(t, "pymemcache") }, s.Port(), nil},
		{"pymemcache Unix socket", func(t *testing.T) []string { return needLoginPython(t, "pymemcache") }, socket, nil},
		{"pymemcache TLS", func(t *testing.T) []string { return needLoginPython(t, "pymemcache") }, overTLS.Port(), []string{ca.File}},
		{"Dalli SASL", func(t *testing.T) []string {
			return []string{harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "ruby"), "testdata/login.rb"}
		}, s.Port(), nil},
		{"memjs SASL", func(t *testing.T) []string { return append(harness.NeedNode(t, "memjs"), "testdata/login.js") }, s.Port(), nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			command := append(tt.command(t), tt.address)
			for password, want := range map[string]string{"secret": "body\n", "wrong": "refused\n"} {
				if got := output(t, slices.Concat(command, []string{"ann", password}, tt.rest)...); got != want {
					t.Errorf("password %s: got %q, want %q", password, got, want)
				}
			}
		})
	}
	t.Run("PHP SASL after init -plain-memcached", func(t *testing.T) {
		t.Parallel()
		php := harness.NeedSASL(t, harness.NeedPHP(t))
		prod := harness.NewProduction(t, "-plain-memcached")
		prod.Start()

		port := prod.Follower().Port()
		for password, want := range map[string]string{prod.Password("app"): "body\n", "wrong": "refused\n"} {
			if got := output(t, php, "testdata/login.php", port, "app", password); got != want {
				t.Errorf("password %s: got %q, want %q", password, got, want)
			}
		}
	})
	t.Run("pymemcache client certificate", func(t *testing.T) {
		t.Parallel()
		command := append(needLoginPython(t, "pymemcache"), closed.Port(), "", "", ca.File)
		if got := output(t, append(command, clientCert, clientKey)...); got != "body\n" {
			t.Errorf("got %q, want body", got)
		}
		if out, err := harness.BoundedCommand(t, command[0], command[1:]...).Output(); err == nil || len(out) > 0 {
			t.Errorf("without a certificate: got %s, want an error", out)
		}
	})
	t.Run("gomemcache Unix socket", func(t *testing.T) {
		t.Parallel()
		client := memcache.New(socket)
		client.MaxIdleConns = 1
		client.Timeout = clientTimeout
		t.Cleanup(func() { client.Close() })
		if err := client.Set(&memcache.Item{Key: "login", Value: []byte("ann secret")}); err != nil {
			t.Fatal(err)
		}
		if err := client.Set(&memcache.Item{Key: "gomemcache", Value: []byte("body")}); err != nil {
			t.Fatal(err)
		}
		if item, err := client.Get("gomemcache"); err != nil || string(item.Value) != "body" {
			t.Errorf(`get gomemcache: got %v, %v, want the value "body"`, item, err)
		}
	})
	talks := func(name, want string, command ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testmode.NeedProgram(t, command[0])
			cmd := harness.BoundedCommand(t, command[0], command[1:]...)
			cmd.Stdin = strings.NewReader("set x 0 0 10\r\nann secret\r\nget nothing\r\nquit\r\n")
			if got, err := cmd.Output(); err != nil || string(got) != want {
				t.Errorf("got %q, %v, want %q", got, err, want)
			}
		})
	}
	talks("nc -U", "STORED\r\nEND\r\n", "nc", "-N", "-U", socket)
	talks("openssl s_client", "STORED\r\nEND\r\n", "openssl", "s_client", "-quiet", "-verify_quiet", "-verify_return_error", "-connect", overTLS.Addr,
		"-verify_ip", "127.0.0.1", "-CAfile", ca.File)
	talks("openssl s_client with a certificate", "STORED\r\nEND\r\n", "openssl", "s_client", "-quiet", "-verify_quiet", "-verify_return_error",
		"-connect", closed.Addr, "-CAfile", ca.File, "-cert", clientCert, "-key", clientKey)
}

// loginRecipe is a program around a recipe of the manual, which replaces RECIPE and creates client. The program enqueues
// one job and waits for a line of input. It then enqueues until three more are confirmed, and prints each confirmed one.
type loginRecipe struct {
	name    string
	marker  string // text of the recipe's code block, or the name of its table row
	tls     bool
	command func(t *testing.T) []string // up to the flag that takes the program's text
	program string
}

const pythonRecipeLoop = `
while True:
    with contextlib.suppress(Exception):
        if client.set("jobs", "before"):
            break
    time.sleep(0.05)
print("before", flush=True)
input()
confirmed = 0
for n in itertools.count():
    with contextlib.suppress(Exception):
        if client.set("jobs", f"after{n}"):
            print(f"after{n}")
            confirmed += 1
    if confirmed == 3:
        break
    time.sleep(0.05)
`

const pythonRecipeStart = `import contextlib, itertools, os, ssl, time
server, user, password = os.environ["ADDRESS"], "shop", os.environ["PASSWORD"]
`

func pythonWith(library string) func(*testing.T) []string {
	return func(t *testing.T) []string { return []string{harness.NeedPython(t, library), "-c"} }
}

var loginRecipes = []loginRecipe{
	{
		name: "pymemcache", marker: "class LoginClient", tls: true, command: pythonWith("pymemcache"),
		program: pythonRecipeStart + "from pymemcache import Client\nRECIPE" + pythonRecipeLoop,
	},
	{
		name: "pymemcache pooled", marker: "class LoginClient", tls: true, command: pythonWith("pymemcache"),
		program: pythonRecipeStart + `from pymemcache import Client, PooledClient
RECIPE
PooledClient.client_class = LoginClient
client = PooledClient(server, default_noreply=False, tls_context=client.tls_context)` + pythonRecipeLoop,
	},
	{
		name: "pymemcache hashed", marker: "class LoginClient", tls: true, command: pythonWith("pymemcache"),
		program: pythonRecipeStart + `from pymemcache import Client, HashClient
RECIPE
HashClient.client_class = LoginClient
client = HashClient([server], default_noreply=False, tls_context=client.tls_context, retry_timeout=0, dead_timeout=0)` +
			pythonRecipeLoop,
	},
	{
		name: "python-memcached", marker: "class LoginHost", command: pythonWith("python-memcached"),
		program: pythonRecipeStart + "import memcache\nRECIPE" + pythonRecipeLoop,
	},
	{
		name: "pylibmc", marker: "pylibmc",
		command: func(t *testing.T) []string { return []string{needLoginPython(t, "pylibmc")[0], "-c"} },
		program: pythonRecipeStart + "from pylibmc import Client\nclient = RECIPE" + pythonRecipeLoop,
	},
	{
		name: "Dalli", marker: "Dalli::Client.new", tls: true,
		command: func(t *testing.T) []string {
			return []string{harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "ruby"), "-e"}
		},
		program: `require "dalli"; require "openssl"
Dalli.logger.level = Logger::FATAL
server, password = ENV["ADDRESS"], ENV["PASSWORD"]
RECIPE
put = ->(job) { (client.set("jobs", job, 0, raw: true) rescue sleep(0.05) && false) && $stdout.syswrite("#{job}\n") }
nil until put.("before")
$stdin.gets
(0..).lazy.select { |n| put.("after#{n}") }.first(3)`,
	},
	{
		name: "PHP Memcached", marker: "PHP Memcached",
		command: func(t *testing.T) []string { return []string{harness.NeedSASL(t, harness.NeedPHP(t)), "-r"} },
		program: `[$client, $user, $password] = [new Memcached(), "shop", getenv("PASSWORD")];
$client->RECIPE;
$client->addServer(...explode(":", getenv("ADDRESS")));
$put = fn ($job) => $client->set("jobs", $job) ? print("$job\n") : (int) usleep(50_000);
while (!$put("before"));
fgets(STDIN);
for ($n = $confirmed = 0; $confirmed < 3; $n++) $confirmed += $put("after$n");`,
	},
	{
		name: "memjs", marker: "memjs",
		command: func(t *testing.T) []string { return append(harness.NeedNode(t, "memjs"), "-e") },
		program: `const [memjs, server, username, password] = [require("memjs"), process.env.ADDRESS, "shop", process.env.PASSWORD];
const client = RECIPE;
const print = console.log;
console.log = () => {}; // memjs logs its retries there
const put = async (job) => {
  const stored = await client.set("jobs", job, {}).catch(() => require("timers/promises").setTimeout(50, false));
  if (stored) print(job);
  return stored;
};
(async () => {
  while (!await put("before"));
  await require("events").once(process.stdin, "data");
  for (let n = 0, confirmed = 0; confirmed < 3; n++) confirmed += await put("after" + n);
  process.exit();
})();`,
	},
}

// TestLoginRecipes changes the leader of a cluster under each recipe of the manual. The client must log in again by itself,
// and confirm no job that is not stored.
func TestLoginRecipes(t *testing.T) {
	t.Parallel()
	for name, initFlags := range map[string][]string{"TLS": nil, "plain": {"-plain-memcached"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			production := harness.NewProduction(t, initFlags...)
			production.AddUser("shop", "put=*")
			production.Start()

			for _, recipe := range loginRecipes {
				if recipe.tls == (name == "TLS") {
					t.Run(recipe.name, func(t *testing.T) { recipe.check(t, production) })
				}
			}
			if name == "plain" {
				t.Run("no recipe", func(t *testing.T) { checkFollowerWithoutRecipe(t, production) })
			}
		})
	}
}

// check runs the recipe through a failover, and empties its queue again.
func (r loginRecipe) check(t *testing.T, production *harness.Production) {
	text := strings.NewReplacer("ca.pem", production.CA, "[…]", "[server]").Replace(recipeText(t, r.marker))
	command := append(r.command(t), strings.Replace(r.program, "RECIPE", text, 1))

	confirmed := enqueueAcrossFailover(t, production, command)
	leader := production.Leader()
	wantOnlyJobs(t, leader, confirmed)
	leader.MustRun(t, "purge", "-yes", "jobs")
}

// checkFollowerWithoutRecipe sends a follower a repeated login, and a job without any. The leader has seen no login itself.
func checkFollowerWithoutRecipe(t *testing.T, production *harness.Production) {
	follower := production.Follower()
	send := func(request string, wantReply string) {
		t.Helper()
		conn, err := net.Dial("tcp", follower.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(harness.Timeout))

		io.WriteString(conn, request)
		if got, _ := io.ReadAll(conn); !strings.HasPrefix(string(got), wantReply) {
			t.Errorf("got %q, want %q", got, wantReply)
		}
	}

	body := "shop " + production.Password("shop")
	login := fmt.Sprintf("set any 0 0 %d\r\n%s\r\n", len(body), body)
	send(login+login+"quit\r\n", "STORED\r\nSTORED\r\n")
	if stored, _ := countsOf(t, production.Leader(), "any"); stored != (counts{}) {
		t.Errorf("the queue of the repeated login has %+v, want no message", stored)
	}

	send("set jobs 0 0 3 noreply\r\njob\r\n", "")
	problem := regexp.MustCompile(production.Peer(follower) + " refused enqueues with noreply.*has not logged in")
	harness.Eventually(t, "the lost job is reported", func() bool {
		return problem.Match(follower.Fetch(t, "/api/v1/summary"))
	})
}

// recipeText returns the code block of access.md that contains marker, or else the code of the table row with that name.
// Several pieces of code in a row are calls on a PHP object.
func recipeText(t *testing.T, marker string) string {
	t.Helper()
	const page = "../../docs/access.md"
	for _, block := range harness.CodeBlocks(t, page) {
		if strings.Contains(block.Text, marker) {
			return block.Text
		}
	}

	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	row := regexp.MustCompile("(?m)^\\| " + marker + " \\| `(.*)` \\|$").FindSubmatch(text)
	if row == nil {
		t.Fatalf("%s has no recipe with %q", page, marker)
	}
	return strings.ReplaceAll(string(row[1]), "` and `", "; $client->")
}

// enqueueAcrossFailover runs the program of a loginRecipe on a follower, and returns the jobs that it has confirmed. After the
// first, the other follower takes the lead, which ends the program's connection.
func enqueueAcrossFailover(t *testing.T, production *harness.Production, command []string) (confirmed []string) {
	t.Helper()
	followers := production.Followers()
	var stderr strings.Builder
	cmd := harness.BoundedCommand(t, command[0], command[1:]...)
	cmd.Env = append(harness.Environ(), "ADDRESS="+followers[0].Addr, "PASSWORD="+production.Password("shop"))
	cmd.Stderr = &stderr
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}

	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		confirmed = append(confirmed, lines.Text())
		if len(confirmed) == 1 {
			production.TransferLeadership(t, followers[1])
			io.WriteString(stdin, "\n")
		}
	}

	if err := cmd.Wait(); err != nil || len(confirmed) != 4 {
		t.Fatalf("the client confirmed %q and ended with %v, want four jobs:\n%s", confirmed, err, &stderr)
	}
	return confirmed
}

// wantOnlyJobs checks that the server has the confirmed jobs, and has not stored a login as a job.
func wantOnlyJobs(t *testing.T, s *harness.Process, confirmed []string) {
	t.Helper()
	var list struct{ Messages []apitypes.Message }
	if err := json.Unmarshal(s.Fetch(t, "/api/v1/queues/jobs/messages?state=ready"), &list); err != nil {
		t.Fatal(err)
	}

	for _, job := range confirmed {
		isJob := func(m apitypes.Message) bool { return string(m.Base64) == job }
		if !slices.ContainsFunc(list.Messages, isJob) {
			t.Errorf("the client confirmed %q, but the server does not have it", job)
		}
	}
	if logins, _ := countsOf(t, s, "login"); logins != (counts{}) {
		t.Errorf("the queue login has %+v, want no message", logins)
	}
}

func needLoginPython(t *testing.T, library string) []string {
	t.Helper()
	check := "import " + library
	if library == "pylibmc" {
		check += "; assert pylibmc.support_sasl"
	}
	python := harness.Need(t, library+" (python3-"+library+" on Debian)", "-c", check, "python3", "/usr/bin/python3")
	if library == "pylibmc" {
		harness.NeedSASL(t, python)
	}
	return []string{python, "testdata/login.py", library}
}

// TestCertificateReload replaces the certificate of a running server: open connections go on, new ones see the new one; a file that
// does not hold changes nothing and is told once.
func TestCertificateReload(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "server", 10)
	s := harness.StartProgram(t, harness.Binary(t), "-tls-cert", cert, "-tls-key", key)
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	dial := func(want int64) *tls.Conn {
		t.Helper()
		nc, err := tls.DialWithDialer(&net.Dialer{Timeout: harness.Timeout}, "tcp", s.Addr, &tls.Config{RootCAs: roots})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { nc.Close() })
		nc.SetDeadline(time.Now().Add(harness.Timeout))
		if got := nc.ConnectionState().PeerCertificates[0].SerialNumber.Int64(); got != want {
			t.Errorf("got certificate %d, want %d", got, want)
		}
		return nc
	}
	say := func(nc *tls.Conn, command, want string) {
		t.Helper()
		got := make([]byte, len(want))
		_, err := nc.Write([]byte(command))
		if n, _ := nc.Read(got); err != nil || string(got[:n]) != want {
			t.Errorf("%q: got %q, %v, want %q", command, got[:n], err, want)
		}
	}
	hup := func(told string) {
		t.Helper()
		before := strings.Count(s.Output(), told)
		if err := s.Cmd.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		harness.Eventually(t, told, func() bool { return strings.Count(s.Output(), told) > before })
	}
	old := dial(10)
	say(old, "set q 0 0 1\r\na\r\n", "STORED\r\n")
	say(old, "get q\r\n", "VALUE q 0 1\r\na\r\nEND\r\n")

	ca.Issue(t, dir, "server", 11)
	hup("certificate reloaded")
	say(dial(11), "get q\r\n", "END\r\n")
	say(old, "delete q\r\n", "DELETED\r\n")

	for name, text := range map[string]string{cert: "no certificate", key: "no key"} {
		good, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		hup("cannot reload the certificate; still using the old one")
		dial(11)
		if err := os.WriteFile(name, good, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Remove(key); err != nil {
		t.Fatal(err)
	}
	hup(key + ": no such file or directory")
	say(dial(11), "get q\r\n", "END\r\n")
}
