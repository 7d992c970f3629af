package storage

import (
	"bytes"
	"testing"

	"qserver/storage/queue"
)

// lockAndRefreshRows matches its rows again after each checkpoint. Parsing a body allocates, which shows whether it was
// repeated.
func TestLargeMatchIsParsedOnce(t *testing.T) {
	sel := newSelection("q", Ready, MessageFilter{Search: "dora"})
	row := &queue.Row{Body: append([]byte("dora"), bytes.Repeat([]byte(" "), maxParsedBytes)...)}
	allocations := testing.AllocsPerRun(20, func() {
		if !sel.match(row) {
			t.Error("the body does not match")
		}
	})
	if allocations > 0 {
		t.Error("the body was parsed again")
	}
	copy(row.Body, "emil")
	if sel.match(row) {
		t.Error("the body still matches after an update")
	}
}
