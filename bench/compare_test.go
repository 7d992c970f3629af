package main

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

func TestPairs(t *testing.T) {
	var all []target
	for _, word := range []string{"qserver/never", "memcached", "qserver/always", "redis/always", "beanstalkd/50ms"} {
		one, err := parseServer(word)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, one)
	}
	kt, err := parseTarget("kt=tycoon@127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	all = append(all, kt, target{name: "before: qserver/never"})
	for _, tt := range []struct{ against, want string }{
		{"", "qserver/never:memcached qserver/never:kt qserver/never:before: qserver/never qserver/always:redis/always qserver/always:kt"},
		{"memcached", "qserver/never:memcached qserver/always:memcached redis/always:memcached beanstalkd/50ms:memcached kt:memcached before: qserver/never:memcached"},
	} {
		e := &env{against: tt.against}
		var got []string
		for _, p := range e.newComparison(all, "").pairs {
			got = append(got, p.ours+":"+p.theirs)
		}
		if s := strings.Join(got, " "); s != tt.want {
			t.Errorf("against %q:\ngot  %s\nwant %s", tt.against, s, tt.want)
		}
	}
}

// TestBefore shows the summary of all cells, and those that are too slow.
func TestBefore(t *testing.T) {
	now, err := parseServer("qserver/never")
	if err != nil {
		t.Fatal(err)
	}
	before := now
	before.name = beforePrefix + now.name
	e := &env{}
	c := e.newComparison([]target{now, before}, "")
	c.add("set", 200, 1, [][]rate{{10, 10, 50}, {10, 10, 10}})
	c.add("set", 200, 8, [][]rate{{8, 5, 9}, {10, 10, 10}})
	c.add("set", 200, 64, [][]rate{{12}, {10}})
	c.noteBuildSummary(e)
	want := []string{"this build against the one before, 3 cells: median 1.00, lowest 0.80, highest 1.20",
		"under 0.9: 0.80 qserver/never, set, 8 connections, 200 bytes"}
	if !slices.Equal(e.Notes, want) {
		t.Errorf("notes of the summary: got %q, want %q", e.Notes, want)
	}
}

func TestAims(t *testing.T) {
	for _, tt := range []struct {
		ours, theirs, operation string
		bytes, connections      int
		want                    any
	}{
		{"qserver/never", "memcached", "set", 200, 1, "1.6"},
		{"qserver/never", "memcached", "get+delete", 200, 64, "0.95"},
		{"qserver/never", "memcached", "get+delete", 200, 512, nil},
		{"qserver/never", "memcached", "set", 4096, 1, nil},
		{"qserver/never", "memcached/each", "noreply set", 200, 1, "1"},
		{"qserver/never", "memcached/each", "set", 200, 1, nil},
		{"qserver/always", "beanstalkd/each", "set", 200, 64, "8"},
		{"qserver/always", "beanstalkd/each", "get+delete", 200, 8, "above 1"},
		{"3xqserver/enqueue", "qserver/enqueue", "set", 200, 256, "0.55"},
	} {
		at := slices.IndexFunc(pairs, func(p pair) bool { return p.ours == tt.ours && p.theirs == tt.theirs })
		if got := pairs[at].targetRatio(tt.operation, tt.bytes, tt.connections); got != tt.want {
			t.Errorf("%s against %s, %s at %d: got %v, want %v", tt.ours, tt.theirs, tt.operation, tt.connections, got, tt.want)
		}
	}
}

func TestParseServer(t *testing.T) {
	for word, want := range map[string]string{
		"qserver/interval=50ms": "queue", "tycoon/never": "queue", "memcached": "memcached", "memcached/each": "memcached",
		"beanstalkd/each": "beanstalkd", "beanstalkd/50ms": "beanstalkd", "redis/everysec": "redis", "jetstream/default": "jetstream",
		"jetstream/10s": "jetstream", "qserver": "", "memcached/some": "", "beanstalkd": "", "redis/often": "",
		"jetstream/never": "", "mysql": "",
		"3xqserver/enqueue": "queue", "3xjetstream/always": "", "3xredis/everysec": "", "3xtycoon/never": "", "3x": "",
		"3xredis/always": "redis", "valkey/always": "valkey", "3xrabbitmq/quorum": "rabbitmq", "rabbitmq/classic": "",
		"qserver/enqueue+idle+tls": "queue", "qserver/enqueue+tls+idle": "", "redis/always+idle": "",
	} {
		if one, err := parseServer(word); (err == nil) != (want != "") || one.protocol != want && want != "" {
			t.Errorf("%q: got %q (%v), want %q", word, one.protocol, err, want)
		}
	}
}

// TestREADME checks that each published section can be regenerated, and that each scenario has one, or a command in README.md.
func TestREADME(t *testing.T) {
	var sections []section
	for file := range strings.SplitSeq(resultFiles, ",") {
		more, err := readSections("../" + file)
		if err != nil {
			t.Fatal(err)
		}
		sections = append(sections, more...)
	}
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, others, _ := strings.Cut(string(readme), "### Other scenarios")
	others, _, _ = strings.Cut(others, "\n## ")
	for line := range strings.Lines(others) {
		if command, ok := strings.CutPrefix(line, "go run ./bench "); ok {
			args := strings.Fields(command)
			sections = append(sections, section{name: args[0], args: args})
		}
	}
	there := make(map[string]bool)
	for _, s := range sections {
		if len(s.args) == 0 {
			t.Errorf("section %s doesn't say how it is written", s.name)
			continue
		}
		there[s.args[0]] = true
		// A flag that can't be is read last: what stands before it is right.
		var out bytes.Buffer
		if err := run(t.Context(), append(slices.Clone(s.args), "-turns", "0"), &out, &out); err == nil || !strings.Contains(err.Error(), "-turns") {
			t.Errorf("%s: got %v, want an error about -turns", s.name, err)
		}
	}
	for _, s := range scenarios {
		if !there[s.name] {
			t.Errorf("%s have no section of %s", resultFiles, s.name)
		}
	}
}

// TestInstalled has each peer that is installed keep a few messages, so that its flags and its client are right.
func TestInstalled(t *testing.T) {
	testmode.NeedFull(t) // it starts a server of each kind
	for _, word := range []string{"memcached", "memcached/each", "beanstalkd/each", "beanstalkd/50ms", "redis/always", "redis/everysec", "jetstream/default"} {
		t.Run(word, func(t *testing.T) {
			t.Parallel()
			kind, _, _ := strings.Cut(word, "/")
			testmode.NeedProgram(t, programs[kind].path)
			var out bytes.Buffer
			args := []string{"scale", "-servers", word, "-connections", "2", "-turns", "1", "-seconds", "0.04", "-ops", "all", "-dir", t.TempDir(), "-idle-check", "0"}
			if err := run(t.Context(), args, &out, &out); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(out.String(), "get+delete") {
				t.Errorf("got\n%s", out.String())
			}
		})
	}
}
