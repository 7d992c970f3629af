//go:build !portable

package storage

import (
	"testing"
	"time"
)

// The expiry must reach the runtime's poller, which a deadline and a blocking read both need.
func TestAlarmWakesThePoller(t *testing.T) {
	var a alarm
	a.set(time.Millisecond)
	if err := a.file.SetReadDeadline(time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.file.Read(make([]byte, 8)); err != nil {
		t.Fatal(err)
	}
	a.close()
	a.set(time.Millisecond)

	var unused alarm
	unused.close()
	if unused.set(time.Millisecond); unused.file != nil {
		t.Error("a closed alarm opened a descriptor")
	}
}
