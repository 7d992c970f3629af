//go:build e2e

package examples

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver"
	"qserver/admin/manual"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// refusal is a request that a server refuses. The programs testdata/refused.* read one per line, in the form
// "PORT set|get KEY SIZE [USER PASSWORD]". For each, they print their library's error, "nothing" or "ok".
type refusal struct {
	cause   string
	server  *harness.Process
	request string // without the port
	topic   string // the section of the manual that explains the server's response
}

func (r refusal) logsIn() bool { return len(strings.Fields(r.request)) > 3 }

const (
	noEffect     = "troubleshooting.md#the-command-had-no-effect"
	cannotRun    = "troubleshooting.md#the-server-cannot-run-the-command"
	libraryWords = "troubleshooting.md#if-your-library-has-its-own-words"
)

func startRefusals(t *testing.T) []refusal {
	start := func(flags ...string) *harness.Process { return harness.StartProgram(t, harness.Binary(t), flags...) }

	plain := start("-sid", "1", "-max-item-size", "1KiB")
	plain.MustRun(t, "pause", "paused", "-what", "enqueue")
	plain.MustRun(t, "set", "brief", "ttl=1m")
	slave := start("-sid", "2", "-mhost", "127.0.0.1", "-mport", plain.HTTPPort())

	cluster := harness.NewCluster(t, 3)
	alone := start(cluster.Flags(cluster.Peers[0], "-cluster-wait", "10ms")...)

	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "secret")
	account, err := os.ReadFile(users)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(users, []byte(strings.TrimSpace(string(account))+":put=mail\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	guarded := start("-auth-file", users)

	busy := start("-max-conns", "1")
	busy.Connect(t).Do("get q\r\n", "END")

	const (
		invalid  = "troubleshooting.md#the-command-is-invalid"
		noLeader = "recovery.md#cluster-failures"
	)
	return []refusal{
		{"paused", plain, "set paused 1", noEffect},
		{"too large", plain, "set q 2000", cannotRun},
		{"option", plain, "set q/colour=red 1", invalid},
		{"delay", plain, "set brief/delay=1h 1", invalid},
		{"slave", slave, "set q 1", cannotRun},
		{"get on a slave", slave, "get q 0", cannotRun},
		{"no leader", alone, "set q 1", noLeader},
		{"get without a leader", alone, "get q 0", noLeader},
		{"no login", guarded, "set q 1", invalid},
		{"get without a login", guarded, "get q 0", invalid},
		{"permission", guarded, "set q 1 ann secret", invalid},
		{"password", start("-auth-file", users), "set q 1 ann wrong", invalid}, // its server throttles further logins
		{"connections", busy, "set q 1", "troubleshooting.md#connections"},
	}
}

// refusedLibrary runs refusals through a library of docs/clients.md.
type refusedLibrary struct {
	name     string
	logsIn   bool   // with SASL
	distinct string // causes that must all look different, separated by commas
	run      func(t *testing.T, requests []string) (shown []string)
}

// reportGets lists the libraries that can tell a refused get from an empty queue, and print nothing for the latter.
var reportGets = []string{"pymemcache", "Dalli", "spymemcached", "spymemcached binary"}

func refusedLibraries() []refusedLibrary {
	// script runs a program, whose command line starts with the result of interpreter.
	script := func(interpreter func(*testing.T) []string, args ...string) func(*testing.T, []string) []string {
		return func(t *testing.T, requests []string) []string {
			command := append(interpreter(t), args...)
			cmd := harness.BoundedCommand(t, command[0], command[1:]...)
			cmd.Stdin = strings.NewReader(strings.Join(requests, "\n") + "\n")
			out, err := cmd.Output()
			if err != nil {
				t.Fatalf("%q: %v\n%s", command, err, out)
			}
			return strings.Split(strings.TrimSpace(string(out)), "\n")
		}
	}
	loads := func(what, program, flag, check string) func(*testing.T) []string {
		return func(t *testing.T) []string { return []string{harness.Need(t, what, flag, check, program)} }
	}
	php := func(t *testing.T) []string {
		return []string{harness.NeedSASL(t, harness.NeedPHP(t)), "testdata/refused.php"}
	}
	python := func(library string) func(*testing.T) []string {
		return func(t *testing.T) []string {
			return []string{harness.NeedSASL(t, harness.NeedPython(t, library)), "testdata/refused.py", library}
		}
	}
	node := func(module string) func(*testing.T) []string {
		return func(t *testing.T) []string { return append(harness.NeedNode(t, module), "testdata/refused.js", module) }
	}
	perl := func(module string) func(*testing.T, []string) []string {
		return script(loads(module, "perl", "-e", "use "+module), "testdata/refused.pl", module)
	}
	java := func(t *testing.T) []string {
		testmode.NeedFull(t)
		return []string{"java", "-XX:TieredStopAtLevel=1", "-cp", harness.NeedSpymemcached(t), "testdata/Refused.java"}
	}
	phpMemcache := loads("PHP Memcache (php-memcache on Debian)", "php", "-r", `exit(class_exists("Memcache") ? 0 : 1);`)
	dalli := loads("Dalli (ruby-dalli on Debian)", "ruby", "-e", `require "dalli"`)

	const text = "paused,too large,option,slave,no leader,no login"
	return []refusedLibrary{
		{"PHP Memcached", false, "paused,too large,option,slave", script(php, "text")},
		{"PHP Memcached binary", true, "paused,too large,slave,no login", script(php, "binary")},
		{"PHP Memcache", false, text, script(phpMemcache, "testdata/refused.php", "Memcache")},
		{"pymemcache", false, text, script(python("pymemcache"))},
		{"pylibmc", false, "paused,too large,option,slave", script(python("pylibmc"))},
		{"pylibmc binary", true, "paused,too large,slave,no login", script(python("pylibmc"), "binary")},
		{"python-memcached", false, "", script(python("python-memcached"))},
		{"Perl Cache::Memcached::Fast", false, "", perl("Cache::Memcached::Fast")},
		{"Perl Cache::Memcached", false, "", perl("Cache::Memcached")},
		{"Perl Memcached::libmemcached", false, "paused,too large,option,slave", perl("Memcached::libmemcached")},
		{"gomemcache", false, text, refuseGomemcache},
		{"node memcached", false, "paused,option,slave,no login", script(node("memcached"))},
		{"memjs", true, "paused,too large,option,slave,no login", script(node("memjs"))},
		{"Dalli", true, "paused,too large,option,slave,no login", script(dalli, "testdata/refused.rb")},
		{"spymemcached", false, text, script(java, "text")},
		{"spymemcached binary", false, text, script(java, "binary")},
	}
}

// refuseGomemcache is testdata/refused.* for gomemcache.
func refuseGomemcache(t *testing.T, requests []string) (shown []string) {
	for _, request := range requests {
		var port, call, key string
		var size int
		if _, err := fmt.Sscan(request, &port, &call, &key, &size); err != nil {
			t.Fatal(err)
		}

		client := memcache.New("127.0.0.1:" + port)
		client.Timeout = harness.Timeout
		var err error
		if call == "get" {
			_, err = client.Get(key)
		} else {
			err = client.Set(&memcache.Item{Key: key, Value: make([]byte, size)})
		}
		client.Close()

		if err == nil {
			shown = append(shown, "ok")
		} else {
			shown = append(shown, err.Error())
		}
	}
	return shown
}

// searches has the results of suggest by its text. Many refusals look the same, and a search reads the whole manual.
var searches sync.Map

func suggest(text string) (topics []string) {
	search, _ := searches.LoadOrStore(text, sync.OnceValue(func() []string { return manual.Suggest(qserver.Manual(), text) }))
	return search.(func() []string)()
}

// checkShown fails if what a library has printed is a success, or a message that the manual's search cannot explain.
func (r refusal) checkShown(t *testing.T, shown string) {
	t.Helper()
	switch shown {
	case "ok":
		t.Errorf("%s: the library reports a success", r.cause)
		return
	case "nothing":
		return
	}

	found := suggest(shown)
	found = found[:min(len(found), 3)]
	want := []string{r.topic, libraryWords}
	if shown == "NOT FOUND" {
		want = []string{noEffect}
	} else if strings.Contains(shown, "SERVER") {
		want = append(want, cannotRun)
	}
	if !slices.ContainsFunc(found, func(topic string) bool { return slices.Contains(want, topic) }) {
		t.Errorf("%s: a search for %q finds %v, want one of %v", r.cause, shown, found, want)
	}
}

// TestRefusalsAsLibrariesShowThem checks that no library takes a refusal for a success, that it tells apart the
// causes that its protocol can, and that the manual's search explains what it prints.
func TestRefusalsAsLibrariesShowThem(t *testing.T) {
	t.Parallel()
	all := startRefusals(t)
	for _, library := range refusedLibraries() {
		t.Run(library.name, func(t *testing.T) {
			t.Parallel()
			refusals := slices.DeleteFunc(slices.Clone(all), func(r refusal) bool { return r.logsIn() && !library.logsIn })
			var requests []string
			for _, r := range refusals {
				requests = append(requests, r.server.Port()+" "+r.request)
			}

			shown := library.run(t, requests)
			if len(shown) != len(refusals) {
				t.Fatalf("got %q, want %d lines", shown, len(refusals))
			}

			causeOf := make(map[string]string)
			for i, r := range refusals {
				r.checkShown(t, shown[i])
				if strings.HasPrefix(r.request, "get") && shown[i] == "nothing" && slices.Contains(reportGets, library.name) {
					t.Errorf("%s: the library reports an empty queue", r.cause)
				}

				if slices.Contains(strings.Split(library.distinct, ","), r.cause) {
					if other, seen := causeOf[shown[i]]; seen {
						t.Errorf("%s and %s both show as %q", other, r.cause, shown[i])
					}
					causeOf[shown[i]] = r.cause
				}
			}
		})
	}
}
