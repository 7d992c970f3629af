package queue

import (
	"cmp"
	"strings"
	"testing"
	"time"
)

// firstSign plays steps on a deliveryList: g is a get, m a get that misses, a an ack, w a pause, c a close, and C a close after a stray ack.
func firstSign(steps string, pause time.Duration) (sign string) {
	var l deliveryList
	var now time.Duration
	for i, step := range steps {
		switch request := uint64(i + 1); step {
		case 'g', 'm':
			l.beginRequest(request)
			if sign = cmp.Or(sign, l.watchGet(now)); step == 'g' {
				l.add(&Reservation{Receipt: request, since: now, working: true}, request)
				l.inProgress++
			}
		case 'a':
			l.watch.notePlainAck(now - l.watch.lastActive)
			if l.watchAck(now) {
				sign = cmp.Or(sign, signGrowing)
			}
			l.items, l.inProgress, l.lastJobReceipt, l.watch.lastActive = l.items[1:], l.inProgress-1, 0, now
		case 'w':
			now += pause
		case 'c', 'C':
			sign = cmp.Or(sign, l.watchClose(now, step == 'C'))
		}
	}
	return sign
}

func TestSignThresholds(t *testing.T) {
	const level = "gga ga ga ga "
	for _, tt := range []struct {
		steps string
		pause time.Duration
		want  string
	}{
		{"gga m w m", time.Minute, noSign},
		{"gga m w m", time.Minute + 1, signIdle},
		{"ggwa m wwwwwwwwww m", time.Minute, noSign},
		{"ggwa m wwwwwwwwwww m", time.Minute, signIdle},
		{"gg m w m", time.Hour, noSign},
		{"gga w gga", 10 * time.Second, noSign},
		{"gga w gga", 10*time.Second + 1, signGrowing},
		{"ga gga ga ga", 0, noSign},
		{"ga " + level, 0, signGrowing},
		{strings.Repeat(level, 4), 0, noSign},
		{strings.Repeat(level, 5), 0, signGrowing},
		{level + "m c", 0, noSign},
		{level + level + "c", 0, noSign},
		{level + level + "m c", 0, signClosed},
		{"ga gga m c", 0, signClosed},
		{strings.Repeat("g", 999) + "m", 0, noSign},
		{strings.Repeat("g", 1000) + "m", 0, signNoAcks},
		{"g c", 0, noSign},
		{"g w C", 100 * time.Millisecond, noSign},
		{"g w C", 100*time.Millisecond - 1, signStray},
	} {
		if got := firstSign(tt.steps, tt.pause); got != tt.want {
			t.Errorf("%.80s with pauses of %v: got %q, want %q", tt.steps, tt.pause, got, tt.want)
		}
	}
}
