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
	BackoffNone    BackoffKind = iota // at once
	BackoffFixed                      // after From each time
	BackoffDouble                     // after From, then twice as long each time, up to To
	BackoffSidekiq                    // n⁴ + 15 seconds and up to 10·(n+1) more at random; n is 0 the first time
)

// Delay returns the delay before the next attempt. tries is the number of failures so far, including this one.
// random, from 0 to 1, supplies the jitter.
func (b Backoff) Delay(tries uint32, random float64) time.Duration {
	switch b.Kind {
	case BackoffFixed:
		return b.From
	case BackoffDouble:
		d := b.From
		for n := uint32(1); n < tries && d < b.To; n++ {
			d *= 2
		}
		return min(d, b.To)
	case BackoffSidekiq:
		n := float64(max(tries, 1) - 1)
		seconds := n*n*n*n + 15 + random*10*(n+1)
		return time.Duration(min(seconds, maxDuration.Seconds()) * float64(time.Second))
	}
	return 0
}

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

func parseBackoff(text string) (Backoff, error) {
	kind, rest, _ := strings.Cut(text, ":")
	from, to, isRange := strings.Cut(rest, "..")
	b := Backoff{}
	switch {
	case value.IsNone(text):
		return b, nil
	case value.Word(text) == "sidekiq":
		return Backoff{Kind: BackoffSidekiq}, nil
	case value.Word(kind) == "fixed" && !isRange:
		b.Kind = BackoffFixed
		to = from
	case value.Word(kind) == "double" && isRange:
		b.Kind = BackoffDouble
	default:
		return Backoff{}, errBackoff
	}

	var err, errTo error
	b.From, err = parseDuration(from, maxDuration)
	b.To, errTo = parseDuration(to, maxDuration)
	if err = errors.Join(err, errTo); err != nil || b.From == 0 || b.To == 0 {
		return Backoff{}, errBackoff
	}
	if b.To < b.From {
		return Backoff{}, fmt.Errorf("expected the shorter delay first: double:%s..%s", to, from)
	}

	if b.Kind == BackoffFixed {
		b.To = 0
	}
	return b, nil
}
