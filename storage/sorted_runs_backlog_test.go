package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

// A backlog that is spread over sorted runs keeps its order through a backup, a defrag and a repair, and one corrupt body costs
// only its message, also when it comes due.
func TestBacklogInSortedRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages, acked = 400, 100
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		drain := func(s *storage.Store, n int) (bodies []string) {
			t.Helper()
			c := s.NewSession()
			defer c.Close()
			for range n {
				d, ok, err := c.Reserve(q, storage.ReserveOptions{Remove: true})
				if must(errors.Join(err, c.Commit())); ok {
					bodies = append(bodies, string(d.Body))
				}
			}
			return bodies
		}
		dir, backup, o := t.TempDir(), t.TempDir(), storage.Options{Window: 4}
		s := open(t, dir, o)
		storage.StressRuns(s)
		c, r, want := s.NewSession(), testmode.Rand(t), make([]string, messages)
		for i, pri := range r.Perm(messages) {
			want[pri] = fmt.Sprintf("body %03d", pri)
			p := storage.PutRequest{Body: []byte(want[pri]), Priority: uint32(pri)}
			if pri >= acked {
				p.Delay = time.Duration(1+r.IntN(50)) * time.Second
			}
			if putReq(t, c, "q", p); i%25 == 0 {
				must(s.Checkpoint(t.Context()))
			}
		}
		c.Close()
		wantBodies := func(what string, got, want []string) {
			t.Helper()
			if !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", what, got, want)
			}
		}
		wantBodies("ready messages", drain(s, messages), want[:acked])
		must(errors.Join(s.SnapshotTo(t.Context(), datadir.TreePath(backup)), s.Close()))
		_, _, err := offline.Defrag(dir, nil)
		must(err)
		file, err := os.ReadFile(datadir.TreePath(dir))
		must(err)
		must(os.WriteFile(datadir.TreePath(dir), bytes.ReplaceAll(file, []byte(want[acked]), []byte("corrupt!")), 0o600))

		s = open(t, dir, o)
		time.Sleep(time.Minute)
		must(errors.Join(s.Checkpoint(t.Context()), s.Close()))
		for _, corrupt := range []bool{true, false} {
			report, err := offline.Check(dir, nil)
			if must(err); len(report.Problems) > 0 != corrupt {
				t.Fatalf("check found %v; corrupt: %v", report.Problems, corrupt)
			}
			_, err = offline.Repair(dir, false, nil, nil)
			must(err)
		}
		wantBodies("after the repair", drain(open(t, dir, o), messages), want[acked+1:])
		wantBodies("from the backup", drain(open(t, backup, o), messages), want[acked:])
	})
}
