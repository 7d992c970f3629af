package settings

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"qserver/internal/value"
)

// Backoff says when a message that failed is ready again. The zero value means at once.
type Backoff struct {
	Kind     BackoffKind
	From, To time.Duration // BackoffFixed: From; BackoffDouble: both
}

// BackoffKind is a rule by which delays grow. The values are part of the log's format.
type BackoffKind uint8

// The kinds of Backoff.
const (
	BackoffNone    BackoffKind = 0 // at once
	BackoffFixed   BackoffKind = 1 // after From each time
	BackoffDouble  BackoffKind = 2 // after From, then twice as long each time, up to To
	BackoffSidekiq BackoffKind = 3 // n⁴ + 15 seconds and up to 10·(n+1) more at random; n is 0 the first time
)

// DefaultBackoff applies if neither the worker nor the queue has chosen a backoff. It begins after ImmediateRetries
// failures.
var DefaultBackoff = Backoff{Kind: BackoffDouble, From: 5 * time.Second, To: time.Hour}

// ImmediateRetries is how often a message is retried at once before DefaultBackoff begins.
const ImmediateRetries = 2

// Delay returns the delay before the next attempt. tries is the number of failures so far, including this one.
// random, from 0 to 1, supplies the jitter.
func (b Backoff) Delay(tries uint32, random float64) time.Duration {
	switch b.Kind {
	case BackoffFixed:
		return b.From
	case BackoffDouble:
		delay := b.From
		for try := uint32(1); try < tries && delay < b.To; try++ {
			delay *= 2
		}
		return min(delay, b.To)
	case BackoffSidekiq:
		// Sidekiq's formula. Without the jitter, the delays are 15s, 16s, 31s, 96s and so on.
		retries := float64(max(tries, 1) - 1)
		seconds := retries*retries*retries*retries + 15 + random*10*(retries+1)
		seconds = min(seconds, maxDuration.Seconds())
		return time.Duration(seconds * float64(time.Second))
	}
	return 0
}

// String formats b as the setting backoff accepts it, such as "double:10s..1h".
func (b Backoff) String() string {
	switch b.Kind {
	case BackoffFixed:
		return "fixed:" + formatDuration(b.From)
	case BackoffDouble:
		return "double:" + formatDuration(b.From) + ".." + formatDuration(b.To)
	case BackoffSidekiq:
		return "sidekiq"
	}
	return "none"
}

var errBackoff = errors.New("expected none, fixed:10s, double:10s..1h or sidekiq")

// parseBackoff parses "none", "sidekiq", "fixed:DELAY" or "double:SHORTEST..LONGEST". Zero means "none".
func parseBackoff(text string) (Backoff, error) {
	if delay, err := parseDuration(text, maxDuration); err == nil && delay == 0 {
		return Backoff{}, nil
	}
	if value.Word(text) == "sidekiq" {
		return Backoff{Kind: BackoffSidekiq}, nil
	}

	kind, delays, _ := strings.Cut(text, ":")
	fromText, toText, isRange := strings.Cut(delays, "..")
	switch {
	case value.Word(kind) == "fixed" && !isRange:
		return parseFixedBackoff(fromText)
	case value.Word(kind) == "double" && isRange:
		return parseDoubleBackoff(fromText, toText)
	}
	return Backoff{}, errBackoff
}

// parseFixedBackoff parses the delay of a BackoffFixed.
func parseFixedBackoff(text string) (Backoff, error) {
	delay, err := parseDuration(text, maxDuration)
	if err != nil || delay == 0 {
		return Backoff{}, errBackoff
	}
	return Backoff{Kind: BackoffFixed, From: delay}, nil
}

// parseDoubleBackoff parses the shortest and the longest delay of a BackoffDouble.
func parseDoubleBackoff(fromText, toText string) (Backoff, error) {
	from, err := parseDuration(fromText, maxDuration)
	if err != nil || from == 0 {
		return Backoff{}, errBackoff
	}

	to, err := parseDuration(toText, maxDuration)
	if err != nil || to == 0 {
		return Backoff{}, errBackoff
	}

	if to < from {
		return Backoff{}, fmt.Errorf("expected the shorter delay first: double:%s..%s", toText, fromText)
	}
	return Backoff{Kind: BackoffDouble, From: from, To: to}, nil
}
