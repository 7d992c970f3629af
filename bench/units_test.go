package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/bench/client"
)

func TestValues(t *testing.T) {
	for _, tt := range []struct {
		value      any
		text, json string
	}{
		{rate(13806.4), "13,806", "13806.4"},
		{count(1234567), "1,234,567", "1234567"},
		{count(-1234), "-1,234", "-1234"},
		{count(-123), "-123", "-123"},
		{size(0), "0 B", "0"},
		{size(4096), "4 KiB", "4096"},
		{size(-3 << 20), "-3.0 MiB", "-3145728"},
		{size(5 << 29), "2.50 GiB", "2684354560"},
		{duration(1500 * time.Nanosecond), "2 µs", "0.0000015"},
		{duration(2345 * time.Microsecond), "2.35 ms", "0.002345"},
		{duration(90 * time.Second), "1m30s", "90"},
		{ratio(0.954), "0.95", "0.954"},
		{spreadOf([]rate{3, 1000, 2}), "3 (2..1,000)", `{"median":3,"min":2,"max":1000,"turns":[3,1000,2]}`},
		{spreadOf([]ratio{1, 2}), "1.50 (1.00..2.00)", `{"median":1.5,"min":1,"max":2,"turns":[1,2]}`},
		{spreadOf([]rate{7}), "7", `{"median":7,"min":7,"max":7,"turns":[7]}`},
	} {
		if got := fmt.Sprint(tt.value); got != tt.text {
			t.Errorf("text: got %q, want %q", got, tt.text)
		}
		got, err := json.Marshal(tt.value)
		if s := strings.Replace(string(got), "1.5e-06", "0.0000015", 1); err != nil || s != tt.json {
			t.Errorf("JSON of %s: got %s (%v), want %s", tt.text, s, err, tt.json)
		}
	}
	if got := ratios([]rate{10, 30, 5}, []rate{10, 10, 10}); got.Median != 1 || got.Min != 0.5 || got.Max != 3 {
		t.Errorf("ratios: got %v", got)
	}
}

func TestLatencies(t *testing.T) {
	l := newLatencies()
	for i := 1; i <= 1000; i++ {
		l.add(time.Duration(i) * time.Millisecond)
	}
	l.add(2 * time.Hour)
	l.add(-time.Second)
	got := l.percentiles()
	for i, want := range []time.Duration{500 * time.Millisecond, 900 * time.Millisecond, 990 * time.Millisecond, time.Second, time.Minute} {
		if d := time.Duration(got[i].(duration)); (d - want).Abs() > want/100 {
			t.Errorf("%s: got %v, want %v within 1 %%", percentiles[i], d, want)
		}
	}
}

func TestMessage(t *testing.T) {
	small, mixed := newMessage(minBody), newMessage(200)
	mixed.length = func(n int64) int64 { return minBody + n%7 }
	for _, m := range []*message{small, mixed, blogMessage()} {
		for _, n := range []int64{0, 7, 1234567890} {
			body := m.clone().bodyOf(n)
			if got, err := m.verify(body, m.flags); got != n || err != nil {
				t.Errorf("got %d, %v, want %d", got, err, n)
			}
			for name, wrong := range map[string][]byte{"longer": append([]byte("x"), body...), "shorter": body[:len(body)-1], "empty": nil} {
				if _, err := m.verify(wrong, m.flags); err == nil {
					t.Errorf("a body that is %s passes", name)
				}
			}
			if _, err := m.verify(body, m.flags+1); err == nil {
				t.Error("other flags pass")
			}
			for i := range body {
				body[i] ^= 0x80
				if _, err := m.verify(body, m.flags); err == nil {
					t.Errorf("a changed byte %d passes", i)
				}
				body[i] ^= 0x80
			}
		}
	}
	if len(blogBody) != 243 {
		t.Errorf("the blog's payload has %d bytes, want 243", len(blogBody))
	}
}

func TestLedger(t *testing.T) {
	l := newLedger(3)
	sent := []int64{40_000, 30_000, 0}
	for s, n := range sent {
		for sequence := range n {
			if err := l.mark(l.id(s, sequence)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := l.checkComplete(sent); err != nil {
		t.Error(err)
	}
	if err := l.checkComplete([]int64{40_000, 30_000, 1}); err == nil || !strings.Contains(err.Error(), "1 of 70001") {
		t.Errorf("one that is missing: %v", err)
	}
	if l.checkComplete([]int64{40_000, 29_999, 0}) == nil {
		t.Error("one too many passes")
	}
	for _, id := range []int64{0, -1, chunkBits * maxChunks} {
		if l.mark(id) == nil {
			t.Errorf("message %d passes", id)
		}
	}
}

// TestRate has four sessions do an operation of 1 ms until they have nothing left to do.
func TestRate(t *testing.T) {
	for _, tt := range []struct {
		name         string
		warm, window time.Duration
		each         int64 // operations that a session can do
		want         rate
		lasted       bool
	}{
		{"ends with its window", time.Second, time.Second, 1 << 40, 4000, true},
		{"ends with its work", time.Second, time.Hour, 1500, 4000, false},
		{"too short", time.Second, time.Second, 1002, 0, false},
		{"over before the warm-up", time.Second, time.Second, 10, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &load{server: &server{}}
				for i := range 4 {
					l.sessions = append(l.sessions, &session{index: i})
				}
				got, lasted, err := l.runClosedLoop(t.Context(), &env{warmUpTime: tt.warm, window: tt.window}, l.sessions, func(s *session) (int64, error) {
					if s.sent == 0 {
						time.Sleep(time.Duration(s.index+1) * time.Microsecond) // no two at the same moment
					}
					if s.sent++; s.sent > tt.each {
						return 0, nil
					}
					time.Sleep(time.Millisecond)
					return 1, nil
				})
				if errors.Is(err, errWindowTooShort) != (tt.want == 0) || lasted != tt.lasted {
					t.Fatalf("lasted %t, error %v", lasted, err)
				}
				if got < tt.want-20 || got > tt.want+20 {
					t.Errorf("got %v a second, want %v", got, tt.want)
				}
			})
		})
	}
}

// TestPacer begins before, at and after the first tick: at no moment have there been more or fewer ticks than are due.
func TestPacer(t *testing.T) {
	const period = 3 * time.Millisecond
	for _, ahead := range []time.Duration{10 * time.Millisecond, 0, -time.Second} {
		first := time.Now().Add(ahead)
		p, err := newPacer(first, period)
		if err != nil {
			t.Fatal(err)
		}
		due := func() int64 { return int64((time.Since(first) + period) / period) }
		var ticks int64
		for range 5 {
			least := due()
			n, err := p.wait()
			if err != nil {
				t.Fatal(err)
			}
			if ticks += n; ticks < least || ticks > due() {
				t.Errorf("%v ahead: %d ticks, from %d to %d were due", ahead, ticks, least, due())
			}
		}
		p.close()
	}
}

// TestOpenLoopBeginsLate begins when the time of all messages is over: they come at once, and count as late. A loop that
// stored them at even distances from then on would hide how long they waited.
func TestOpenLoopBeginsLate(t *testing.T) {
	s := &server{protocol: "queue", addr: startFake(t, nil)}
	l, err := s.openLoad(t.Context(), 2, loadOptions{layout: oneQueue, queue: "q", msg: newMessage(200)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	o := l.newOpenLoop(&env{window: 20 * time.Second}, takeOptions{}, 1)
	o.startTime, o.drainTimeout = time.Now().Add(-time.Hour), 0
	if err := o.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n, least := o.setLatency.count(), o.setLatency.percentile(0); n != 20 || least < maxLatency-time.Second {
		t.Errorf("%d messages were stored, the first %v late", n, least)
	}
}

func TestSections(t *testing.T) {
	e := &env{Section: "blog", Command: "go run ./bench blog", Notes: []string{"a note"}}
	e.table("Rates", "server", "a second").row("qserver", rate(1000))
	file := filepath.Join(t.TempDir(), "README.md")
	const before, after = "above\n<!-- begin blog: blog -n 5 -->\n", "<!-- end blog -->\nbelow\n"
	if err := os.WriteFile(file, []byte(before+"old\n"+after), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second time changes nothing
		if err := e.replaceIn(file); err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(file)
		if want := before + e.markdown("") + after; err != nil || string(got) != want || !strings.Contains(want, "| qserver | 1,000 |\n") {
			t.Errorf("after replaceIn: got %v\n%s\nwant this, with a row for qserver:\n%s", err, got, want)
		}
	}
	sections, err := readSections(file)
	if err != nil || len(sections) != 1 || strings.Join(sections[0].args, " ") != "blog -n 5" {
		t.Errorf("readSections: got %v, %v; want one section with the arguments blog -n 5", sections, err)
	}
	e.Section = "flow"
	if e.replaceIn(file) == nil {
		t.Error("a file without the section passes")
	}
}

func TestParseTarget(t *testing.T) {
	for _, tt := range []struct {
		value, name, addr, admin string
		cache                    bool
	}{
		{"kt=queue@127.0.0.1:11311", "kt", "127.0.0.1:11311", "", false},
		{"q=queue@[::1]:11211+[::1]:1978", "q", "[::1]:11211", "[::1]:1978", false},
		{"m=memcached@host:1", "m", "host:1", "", true},
		{"m=smtp@host:1", "", "", "", false},
		{"m=memcached", "", "", "", false},
		{"=memcached@host:1", "", "", "", false},
		{"host:1", "", "", "", false},
	} {
		got, err := parseTarget(tt.value)
		if (err == nil) != (tt.name != "") {
			t.Errorf("%q: error %v", tt.value, err)
		}
		if err != nil {
			continue
		}
		if got.name != tt.name || got.cache != tt.cache {
			t.Errorf("parseTarget(%q): name %q, cache %t; want %q, %t", tt.value, got.name, got.cache, tt.name, tt.cache)
		}
		if got.addr != tt.addr || got.admin != tt.admin {
			t.Errorf("parseTarget(%q): addr %q, admin %q; want %q, %q", tt.value, got.addr, got.admin, tt.addr, tt.admin)
		}
	}
}

func TestDiskUsage(t *testing.T) {
	s := &server{data: t.TempDir()}
	for name, n := range map[string]int{"ulog/1.ulog": 100_000, "tree.db": 300_000} {
		path := filepath.Join(s.data, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, make([]byte, n), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if u, err := s.diskUsage(); err != nil || u.Log > 1<<18 || u.total() > 1<<20 {
		t.Errorf("disk usage of a 100 kB log and a 300 kB tree: got %+v, %v; want at most 256 KiB of log, 1 MiB in all", u, err)
	}
}

// TestEveryProtocolIsKnown holds that what client.Dial speaks can be asked for.
func TestEveryProtocolIsKnown(t *testing.T) {
	for _, protocol := range client.Protocols() {
		if _, err := parseTarget("x=" + protocol + "@host:1"); err != nil {
			t.Error(err)
		}
	}
}

func TestFreePortsAreDistinct(t *testing.T) {
	seen := map[string]bool{}
	for range 400 {
		address, err := freePort()
		if err != nil || seen[address] {
			t.Fatalf("%q: seen before %v, error %v", address, seen[address], err)
		}
		seen[address] = true
	}
}
