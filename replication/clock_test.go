package replication

import (
	"testing"
	"time"
)

func TestSlaveClockOffset(t *testing.T) {
	const s = time.Second
	for name, tt := range map[string]struct{ offset, toSlave, toMaster, want time.Duration }{
		"slow to the slave":  {0, 8 * s, 0, 0},
		"slow to the master": {0, 0, 8 * s, 0},
		"ahead":              {60 * s, s, 2 * s, 58 * s},
		"behind":             {-60 * s, s, 2 * s, -59 * s},
	} {
		beat := time.Unix(1e9, 0)
		onSlave := beat.Add(tt.toSlave + tt.offset).UnixMilli()
		sent := timedAck{ack{2, 1}, heartbeatTimes{beat.UnixMilli(), onSlave}, onSlave}
		var got timedAck
		if err := got.parse(sent.append(nil)[frameHeaderLen:]); err != nil || got != sent {
			t.Fatalf("%s: parsed %+v, %v; want %+v", name, got, err, sent)
		}
		var sl connectedSlave
		sl.measureClock(&got, beat.Add(tt.toSlave+tt.toMaster))
		if !sl.clock.Measured() || (sl.clock.Ahead-tt.want).Abs() > time.Millisecond {
			t.Errorf("%s: got %+v, want %v", name, sl.clock, tt.want)
		}
	}
}
