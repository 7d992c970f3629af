package settings

import (
	"regexp"
	"strings"
)

const controlMark = ".pidbox"

var controlQueue = regexp.MustCompile(`\.pidbox(\.revoked|\.(worker|reply)\.[0-9]+)?$`)

// IsControlQueue reports whether a queue carries the remote control of Celery workers, and no jobs.
func IsControlQueue(name string) bool {
	// Contains is cheap, and spares most names the regular expression.
	return strings.Contains(name, controlMark) && controlQueue.MatchString(name)
}

// Exempt reports whether s ignores the settings of a pattern with this prefix, although it matches. Celery's control
// queues ignore the patterns that are meant for jobs: under a pause or a limit, a revoked task would run.
func (s Scope) Exempt(prefix string) bool {
	if s.Prefix || !IsControlQueue(s.Name) {
		return false
	}

	meantForControlQueues := strings.Contains(prefix, controlMark)
	return !meantForControlQueues
}
