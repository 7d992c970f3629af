package admin

import (
	"testing"
	"time"

	"qserver/admin/kyoto"
	"qserver/storage/backupfile"
)

func TestSlaveLagDescribesTheSnapshot(t *testing.T) {
	for name, tt := range map[string]struct {
		lsn       uint64
		connected bool
		records   uint64
		ms        int64
	}{
		"behind":              {60, true, 40, 2000},
		"caught up meanwhile": {100, true, 0, 0},
		"ahead":               {120, true, 0, 0},
		"disconnected":        {100, false, 0, 2000},
	} {
		got := slaveLag(kyoto.Master{Host: "m", Port: 1, Connected: tt.connected, LSN: 100, Delay: 2 * time.Second}, tt.lsn)
		if want := (backupfile.Slave{Master: "m:1", Connected: tt.connected, RecordsBehind: tt.records, BehindMS: tt.ms}); *got != want {
			t.Errorf("%s: got %+v, want %+v", name, *got, want)
		}
	}
}
