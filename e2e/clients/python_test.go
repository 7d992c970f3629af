//go:build e2e

package clients

import (
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// pythonClients are Python's three libraries with the options that people use.
func pythonClients() []clientCase {
	cases := []clientCase{
		{name: "pymemcache", flags: 1<<32 - 1},
		{name: "pymemcache pooled", flags: 1<<32 - 1, lease: true, noLarge: true},
		{name: "pymemcache hash", flags: 1<<32 - 1, noLarge: true},
		{name: "pymemcache hash pooled prefix", flags: 1<<32 - 1, lease: true, prefix: "app:", noLarge: true},
		{name: "pymemcache noreply", flags: 1<<32 - 1, silent: true, noLarge: true},
		{name: "pylibmc", noBulk: true},
		{name: "pylibmc binary compress", noBulk: true, compresses: true, drops: true},
		{name: "python-memcached", noBulk: true, noMissing: true},
		{name: "python-memcached compress", noBulk: true, noMissing: true, compresses: true, noLarge: true},
		{name: "python-memcached noreply", noBulk: true, silent: true, noLarge: true},
	}
	for i := range cases {
		c := &cases[i]
		c.noBatch = true
		c.drops = c.drops || strings.HasPrefix(c.name, "pymemcache")
		c.command = append([]string{"testdata/driver.py"}, strings.Fields(c.name)...)
		c.program = func(t *testing.T) []string { return []string{harness.NeedPython(t, strings.Fields(c.name)[0])} }
	}
	return cases
}

// TestPythonReceipts runs the calls of docs/clients.md that name a message by its receipt, as they are written there.
func TestPythonReceipts(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	call := regexp.MustCompile("`([a-z]+\\(f\"q/id=.*?\\))`")
	rows := clientMatrix(t)
	for _, library := range []string{"pymemcache", "pylibmc", "python-memcached"} {
		t.Run(library, func(t *testing.T) {
			command := []string{harness.NeedPython(t, library), "testdata/calls.py", library, s.Port()}
			for _, found := range call.FindAllStringSubmatch(strings.Join(rows[library], "|"), -1) {
				command = append(command, found[1])
			}
			calls := command[4:]
			if got, want := output(t, command...), strings.Repeat("1\n", 3); got != want {
				t.Errorf("%q: got %q, want %q", calls, got, want)
			}

		})
	}
}

func TestPythonMemcachedListsQueues(t *testing.T) {
	t.Parallel()
	python := harness.NeedPython(t, "python-memcached")
	s := harness.StartProgram(t, harness.Binary(t))
	enqueueAll(t, s, "mail", 0, "hello")
	const script = `import memcache, sys; print(*memcache.Client(sys.argv[1:], socket_timeout=60).get_stats("queue")[0][1])`
	if got := output(t, python, "-c", script, s.Addr); got != "mail\n" {
		t.Errorf("got the queues %q, want mail", got)
	}
}
