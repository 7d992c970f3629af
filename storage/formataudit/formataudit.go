// Package formataudit notices that a request has activated a data format, so that each protocol can name its sender in
// the audit log. Requests that wait for the same activation are all named.
package formataudit

import (
	"fmt"
)

// Action is what the audit log calls an activation.
const Action = "activate format"

// Store tells its active data format.
type Store interface{ Format() int }

// Watch returns a function to call after a request that needs a format for feature, even if the request has failed. If
// the format has been activated meanwhile, that function passes the audit entry's text to record.
func Watch(store Store, feature string, record func(text string)) (done func()) {
	before := store.Format()

	return func() {
		if format := store.Format(); format > before {
			record(fmt.Sprintf("data format %d, for %s; releases that lack it can no longer open the data", format, feature))
		}
	}
}
