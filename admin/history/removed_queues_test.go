package history_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/history"
)

func TestRemovedQueuesGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := open(t, filepath.Join(t.TempDir(), "history"))
		for round := range 12 {
			f := &fake{}
			f.queue("steady").Ready = 1
			if round == 11 {
				f.queue("new").Ready = 1
			}
			for i := range 100 {
				f.queue(fmt.Sprint("import.", round, ".", i)).Ready = 1000
			}
			during(t, r, f, 10*time.Second)
		}

		for _, name := range []string{"steady", "new"} {
			ready := r.Series(name, history.Hour).Values["ready"]
			if got := ready[len(ready)-1]; got != 1 {
				t.Errorf("after 1,100 busier queues were removed, the chart of %s ends at %v, want 1", name, got)
			}
		}
	})
}
