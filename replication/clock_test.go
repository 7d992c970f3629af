package replication

import (
	"testing"
	"time"

	"qserver/storage"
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
		sent := ack{2, 1, heartbeatTimes{beat.UnixMilli(), onSlave}, onSlave}
		var got ack
		if err := got.parse(sent.append(nil)[frameHeaderLen:]); err != nil || got != sent {
			t.Fatalf("%s: parsed %+v, %v; want %+v", name, got, err, sent)
		}
		var sl connectedSlave
		sl.updateClockOffset(&got, beat.Add(tt.toSlave+tt.toMaster))
		if !sl.clock.Measured() || (sl.clock.Ahead-tt.want).Abs() > time.Millisecond {
			t.Errorf("%s: got %+v, want %v", name, sl.clock, tt.want)
		}
	}
}

// The master could not report a wrong clock if the slave sent it the corrected time.
func TestSlaveReportsItsSystemClock(t *testing.T) {
	st, err := storage.Open(t.TempDir(), storage.Options{Master: "master:1978", Sync: storage.SyncNever})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	st.Clock().Shift(2 * time.Hour)

	s, c := &Slave{Store: st}, new(connection)
	now := time.Now()
	s.noteHeartbeat(heartbeat{time: uint64(now.UnixMilli())}, c)
	got := s.newAck(0, 0, c)
	if want := now.Add(time.Hour).UnixMilli(); min(got.sent, got.heartbeat.received) < want {
		t.Errorf("a slave that is 2 h ahead sent %+v, want times after %d", got, want)
	}
}
