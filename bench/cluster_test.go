package main

import (
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// TestProducers has clients enqueue at a server that does wrong with a message. The check must tell, unless that message had no answer and is lost.
func TestProducers(t *testing.T) {
	const message = 3
	for _, tt := range []struct {
		name     string
		wrong    string // "": nothing
		answered bool
		passes   bool
	}{
		{"all is right", "", true, true},
		{"all is right, without an answer", "", false, true},
		{"an answered one is lost", "loses", true, false},
		{"one without an answer is lost", "loses", false, true},
		{"an answered one comes twice", "doubles", true, false},
		{"one without an answer comes twice", "doubles", false, false},
		{"one is changed", "changes", false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var deliver func(int64, []byte) ([]byte, int)
			if tt.wrong != "" {
				deliver = wrongs[tt.wrong].with(message)
			}
			s := &server{protocol: "queue", addr: startFake(t, deliver)}
			c, err := s.openProducers(t.Context(), 1, loadOptions{layout: oneQueue, queue: "q", msg: newMessage(200)})
			if err != nil {
				t.Fatal(err)
			}
			defer c.close()
			one := c.all[0]
			for range 2 { // the second time on a new connection
				err := c.enqueueDuring(t.Context(), members{s}, func() error {
					_, err := c.awaitAnswers(t.Context(), time.Now())
					return err
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			if one.sent <= message {
				t.Fatalf("%d messages were sent", one.sent)
			}
			if !tt.answered {
				one.unconfirmed = []int64{message}
			}
			if err := c.drainAndVerify(t.Context(), s); (err == nil) != tt.passes {
				t.Errorf("check of %+v: got error %v, want passes = %t", tt, err, tt.passes)
			}
		})
	}
}

func TestAnswers(t *testing.T) {
	begin := time.Now()
	at := func(ms int) time.Time { return begin.Add(time.Duration(ms) * time.Millisecond) }
	c := &producer{answers: []answer{{at(0), at(1)}, {at(60), at(61)}, {at(63), at(90)}, {at(92), at(93)}}}
	for _, tt := range []struct{ since, gap, first int }{{0, 60, 1}, {61, 60, 90}, {62, 29, 90}, {92, 3, 93}, {94, 0, 0}} {
		if gap := c.longestGap(at(tt.since)); gap != at(tt.gap).Sub(begin) {
			t.Errorf("since %d ms: the longest gap is %v, want %d ms", tt.since, gap, tt.gap)
		}
		if a, ok := c.firstAnswerSince(at(tt.since)); ok != (tt.first > 0) || ok && a.acknowledgedAt != at(tt.first) {
			t.Errorf("since %d ms: the first answer came at %v, want %d ms", tt.since, a.acknowledgedAt.Sub(begin), tt.first)
		}
	}
}

// TestCluster measures real clusters for a moment.
func TestCluster(t *testing.T) {
	testmode.NeedFull(t) // it builds the server and starts clusters
	t.Setenv(actAsServer, "")
	for _, tt := range []struct {
		args []string
		want []string
	}{
		{[]string{"cluster", "-turns", "2"},
			[]string{"leadership transfer: time without responses, median of 6", "next acknowledged enqueue, median of 4"}},
		{[]string{"replicate", "-n", "2000", "-secret"}, []string{"catch-up in records per second, for 2,000 of them"}},
		{[]string{"scale", "-servers", "3xqserver/enqueue,qserver/enqueue+tls,redis/always+tls",
			"-shared", "-connections", "3", "-turns", "1", "-ops", "set,take"},
			[]string{"get+delete 200 3 3xqserver/enqueue",
				"set 200 3 qserver/enqueue+tls redis/always+tls", "server CPU time per operation"}},
	} {
		t.Run(tt.args[0], func(t *testing.T) {
			if tt.args[0] == "scale" {
				testmode.NeedProgram(t, "redis-server")
			}
			var out, errs strings.Builder
			if err := run(t.Context(), append(tt.args, "-dir", t.TempDir(), "-idle-check", "0"), &out, &errs); err != nil {
				t.Fatalf("%v\n%s", err, errs.String())
			}
			flat := strings.Join(strings.Fields(out.String()), " ")
			for _, want := range tt.want {
				if !strings.Contains(flat, want) {
					t.Errorf("no %q in the report:\n%s", want, out.String())
				}
			}
		})
	}
}
