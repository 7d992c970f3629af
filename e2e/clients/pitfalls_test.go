//go:build e2e

package clients

import (
	"bytes"
	"encoding/json"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/harness"
)

// enqueueExample runs a page's first example in a language, up to its worker loop, after these replacements.
func enqueueExample(t *testing.T, page, language string, replacements ...string) {
	t.Helper()
	blocks := harness.CodeBlocks(t, "../../"+page)
	b := blocks[slices.IndexFunc(blocks, func(b harness.CodeBlock) bool { return b.Language == language })]
	program := regexp.MustCompile(`\n(while|def) `).Split(b.Text, 2)[0]
	cmd := harness.BoundedCommand(t, harness.ExampleInterpreter(t, b)[0])
	cmd.Stdin = strings.NewReader(harness.Rewrite(t, program, replacements...))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestPHPExampleStoresPlainJSON(t *testing.T) {
	t.Parallel()
	const option = "$queue->setOption(Memcached::OPT_COMPRESSION, false);"
	for line, readable := range map[string]bool{option: true, "": false} {
		s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
		enqueueExample(t, "README.md", "php", "11211", s.Port(), "nobody", strings.Repeat("x", 2000), option, line)
		if body, ok := harness.MustDial(t, s.Addr).Take("mail/t=50000"); !ok || json.Valid([]byte(body)) != readable {
			t.Errorf("with %q, got the body %.40q", line, body)
		}
	}
}

// TestReadmeLoopWithChildPerJob checks the advice of docs/other-clients.md for a PHP worker that forks: without quit, its ack fails.
func TestReadmeLoopWithChildPerJob(t *testing.T) {
	t.Parallel()
	harness.Need(t, "PHP with pcntl (php-cli on Debian)", "-r", `exit(function_exists("pcntl_fork") ? 0 : 1);`, "php")
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	runLoop(t, s, "README.md", "new Memcached(", "try {", "try { $queue->quit(); pcntl_fork() or exit; pcntl_wait($status);")
	wantCounts(t, s, "mail", counts{delayed: 1})
}

func TestDalliExampleSurvivesStall(t *testing.T) {
	t.Parallel()
	const option = "/dedup=#{SecureRandom.uuid}"
	for suffix, want := range map[string]int{option: 1, "": 2} {
		s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
		// A loaded machine adds stalls of its own, so Dalli must not give up.
		enqueueExample(t, "docs/other-clients.md", "ruby", "127.0.0.1:11211", stallingProxy(t, s.Addr, "mail"),
			"socket_timeout: 10", "socket_max_failures: 60", option, suffix)
		harness.Eventually(t, "the enqueues", func() bool { return s.State(t, "mail").Items >= want })
		if got := s.State(t, "mail").Items; suffix == option && got != 1 {
			t.Errorf("the example stored %d jobs", got)
		}
	}
}

// stallingProxy returns the address of a proxy that withholds the response to the first request that contains text.
// Its clients must alternate between small requests and responses.
func stallingProxy(t *testing.T, target, text string) string {
	l, err := net.Listen("tcp", harness.AnyPort)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	var stalled atomic.Bool
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer server.Close()
		b := make([]byte, 4096)
		for n, err := client.Read(b); err == nil; n, err = client.Read(b) {
			stall := bytes.Contains(b[:n], []byte(text)) && !stalled.Swap(true)
			server.Write(b[:n])
			if n, _ = server.Read(b); !stall {
				client.Write(b[:n])
			}
		}
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go relay(c)
		}
	}()
	return l.Addr().String()
}
