//go:build !linux || portable

package storage

import "time"

// An alarm does nothing here: kqueue takes timeouts in nanoseconds, so Go's timers are punctual.
type alarm struct{}

func (*alarm) set(time.Duration) {}
func (*alarm) close()            {}
