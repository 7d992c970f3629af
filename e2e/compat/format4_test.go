//go:build e2e

package compat

import (
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// This file has the part of the recorded content that only releases with format 4 or later write.

// large returns a body that is stored apart from its row, and that compresses well.
func large(name string) string { return strings.Repeat(name+" ", 5000)[:5000] }

// half is a connection to the queues of one of the halves.
type half struct {
	t      *testing.T
	conn   *harness.Conn
	prefix string
}

func (h half) set(key, body string) {
	h.t.Helper()
	h.conn.Do(setCommand(h.prefix+key, body), "STORED")
}

func (h half) add(key, body, reply string) {
	h.t.Helper()
	h.conn.Do("add"+strings.TrimPrefix(setCommand(h.prefix+key, body), "set"), reply)
}

func (h half) delete(key, reply string) {
	h.t.Helper()
	h.conn.Do("delete "+h.prefix+key+"\r\n", reply)
}

// kick makes the only dead or delayed message of a queue ready.
func (h half) kick(queue string) {
	h.t.Helper()
	h.conn.Do("incr "+h.prefix+queue+"/kick 10\r\n", "1")
}

func (h half) reserve(queue, body string) {
	h.t.Helper()
	h.conn.WantTaken(h.prefix+queue, body)
}

func (h half) take(queue string, bodies ...string) {
	h.t.Helper()
	for _, body := range bodies {
		h.reserve(queue, body)
		h.delete(queue, "DELETED")
	}
}

func (h half) misses(queue string) {
	h.t.Helper()
	if body, ok := h.conn.Take(h.prefix + queue); ok {
		h.t.Fatalf("%s delivered %.40q", h.prefix+queue, body)
	}
}

func fillFormat4(t *testing.T, s *server, p string) {
	if p == halves[0] {
		awaitFormat(t, 4, s)
	}
	h := half{t, harness.MustDial(t, s.Addr), p}
	defer h.conn.Close()

	h.set("fair/group=big", "big 1")
	h.set("fair/group=big", "big 2")
	h.set("fair/group=a%2F優", "small")

	h.set("limited/group=acct9/group_limit=1/key=charge", "charge")
	h.set("limited/group=acct9/group_limit=1", "refund")
	s.lease(h.conn, p+"limited", "/n=tag-2")

	s.mustRequest("PATCH /api/v1/queues/" + p + `held/settings {"group_limit":"ordered"}`)
	h.set("held/group=order7/key=payment", large("paid"))
	h.set("held/group=order7", "shipped")
	h.reserve("held", large("paid"))
	h.set("held/fail/delay="+tenYears, "HTTP 502")
	h.set("held/group=order8", "other order")

	h.set("keyed/key=replaced", large("old"))
	h.set("keyed/key=canceled", "canceled")
	h.add("keyed/key=unique", "unique", "STORED")
	h.set("keyed/key=replaced", large("new"))
	h.delete("keyed/key=canceled", "DELETED")
	h.set("keyed/key=debounced/delay="+tenYears, "v1")
	h.set("keyed/key=debounced/delay="+tenYears, "v2")
	h.set("keyed/key=reminder/delay="+tenYears, "reminder")

	for _, body := range []string{"retried", "handled", "waiting"} {
		h.set("outcomes", body)
	}
	h.reserve("outcomes", "retried")
	h.set("outcomes/fail/position=back", "timeout")
	h.reserve("outcomes", "handled")
	h.set("outcomes/fail/ack", "timeout")

	h.set("large", large("kept"))
	h.set("large/pri=1", large("acked"))
	h.set("large/pri=2", large("buried"))
	h.set("large/pri=3", large("urgent"))
	if p != halves[len(halves)-1] {
		return
	}
	// The first half's bodies are in the tree by now, so these records change stored rows, and delete a body between live ones.
	for _, h.prefix = range halves {
		h.take("large", large("acked"))
		h.reserve("large", large("buried"))
		h.set("large/fail/bury", "too large")
	}
}

// consumeFormat4 checks what fillFormat4 has written.
func consumeFormat4(t *testing.T, s *server, p string) {
	h, other := half{t, harness.MustDial(t, s.Addr), p}, half{t, harness.MustDial(t, s.Addr), p}
	defer h.conn.Close()
	defer other.conn.Close()

	s.shows("queues/"+p+"fair/messages?state=ready", `"group":"big"`, `"group":"a/優"`)
	first, _ := h.conn.Take(p + "fair")
	second, _ := other.conn.Take(p + "fair")
	if got := []string{first, second}; !slices.Contains(got, "big 1") || !slices.Contains(got, "small") {
		t.Fatalf("two workers got %q, want the first job of each group", got)
	}
	h.delete("fair", "DELETED")
	other.delete("fair", "DELETED")
	h.take("fair", "big 2")

	h.add("limited/key=charge", "duplicate", "NOT_STORED")
	if s.origin != fromRestore {
		h.misses("limited") // the lease has kept its slot
		h.delete("limited/n=tag-2/requeue", "DELETED")
	}
	h.reserve("limited", "charge")
	other.misses("limited")
	h.delete("limited", "DELETED")
	h.take("limited", "refund")

	h.take("held", "other order")
	h.misses("held")
	h.add("held/key=payment", "duplicate", "NOT_STORED")
	h.kick("held")
	h.reserve("held", large("paid"))
	other.misses("held")
	h.delete("held", "DELETED")
	h.take("held", "shipped")

	h.add("keyed/key=unique", "duplicate", "NOT_STORED")
	h.delete("keyed/key=canceled", "NOT_FOUND")
	h.delete("keyed/key=reminder", "DELETED")
	h.take("keyed", large("new"), "unique")
	h.misses("keyed")
	h.set("keyed/key=debounced", "v3")
	h.add("keyed/key=unique", "again", "STORED")
	h.take("keyed", "v3", "again")

	h.take("outcomes", "waiting", "retried")

	h.take("large", large("urgent"), large("kept"))
	h.kick("large")
	h.take("large", large("buried"))

	for _, queue := range []string{"fair", "limited", "held", "keyed", "outcomes", "large"} {
		h.conn.Do("incr "+p+queue+"/kick 10\r\n", "0") // nothing is dead or delayed
		h.misses(queue)
	}
}
