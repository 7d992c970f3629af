// Package release decides whether another server is recent enough to replicate with this one.
package release

import (
	"errors"
	"fmt"
)

// ErrTooOld means that a server runs a release before 1.9.
var ErrTooOld = errors.New("2.0 replicates only with 1.9 or later: upgrade to 1.9 first, " +
	"or stop all nodes and upgrade them together")

// Check returns an error that wraps ErrTooOld if version, such as "1.8.0+0123456789ab", is below 1.9. A version that is
// empty or has another form passes. subject names the server in the error.
func Check(subject, version string) error {
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil || major != 1 || minor >= 9 {
		return nil
	}
	return fmt.Errorf("%s runs qserver %d.%d, but %w", subject, major, minor, ErrTooOld)
}
