package main

import (
	"testing"
	"time"

	"qserver/bench/client"
)

func TestWorkersAreVerified(t *testing.T) {
	enqueued := []string{"a", "b"}
	for _, tt := range []struct {
		ran   []string
		left  int
		valid bool
	}{
		{[]string{"b", "a"}, 0, true},
		{[]string{"a", "b"}, 1, false},
		{[]string{"a"}, 0, false},
		{[]string{"a", "a"}, 0, false},
		{[]string{"a", "b", "b"}, 0, false},
	} {
		err := driverResult{Bodies: tt.ran, Left: tt.left}.verify(enqueued)
		if (err == nil) != tt.valid {
			t.Errorf("%q of %q ran, and %d are left: got %v, want valid = %v", tt.ran, enqueued, tt.left, err, tt.valid)
		}
	}
}

func TestSlowLinkDelaysARoundTrip(t *testing.T) {
	const delay = 40 * time.Millisecond
	link, err := startSlowLink(t.Context(), startFake(t, nil), delay)
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.Dial(t.Context(), "queue", link.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	began := time.Now()
	err = c.Set([]byte("q"), 0, newMessage(200).bodyOf(0))
	if took := time.Since(began); err != nil || took < delay/2 {
		t.Errorf("a set with a delay of %v: got %v after %v, want success after at least %v", delay, err, took, delay/2)
	}
}
