package admin_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
	"qserver/storage"
	"qserver/storage/backupfile"
)

// slowCheckpoint is a store whose snapshots wait for a checkpoint.
type slowCheckpoint struct {
	*storage.Store
	start time.Time
	batch time.Duration // how long each of its batches takes
	err   error
}

const slowCheckpointTime = 30 * time.Minute

func (s slowCheckpoint) Snapshot(ctx context.Context, use func(*storage.Snapshot) error) error {
	time.Sleep(slowCheckpointTime)
	c := s.NewSession()
	defer c.Close()
	_, err := c.Enqueue([]byte("mail"), storage.PutRequest{Body: []byte("late")})
	if err = errors.Join(err, c.Commit(), s.err); err != nil {
		return err
	}
	return s.Store.Snapshot(ctx, use)
}

func (s slowCheckpoint) Stats() storage.Stats {
	st := s.Store.Stats()
	st.Checkpoints = int64(time.Since(s.start) / s.batch)
	return st
}

// silence records the longest wait for a read.
type silence struct {
	r       io.Reader
	last    time.Time
	longest time.Duration
}

func (s *silence) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	s.longest, s.last = max(s.longest, time.Since(s.last)), time.Now()
	return n, err
}

func TestBackupReportsProgressOfCheckpoint(t *testing.T) {
	for name, tt := range map[string]struct {
		store  slowCheckpoint
		silent bool // so that the client gives up
		want   error
	}{
		"slow":    {store: slowCheckpoint{batch: 3 * time.Minute}},
		"stalled": {store: slowCheckpoint{batch: time.Hour}, silent: true},
		"failing": {store: slowCheckpoint{batch: time.Second, err: storage.ErrDiskFull}, want: backupfile.ErrFailed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				st, err := storage.Open(filepath.Join(t.TempDir(), "data"), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
				if err != nil {
					t.Fatal(err)
				}
				defer st.Close()
				tt.store.Store, tt.store.start = st, time.Now()
				s, port := &admin.Server{}, pipes{make(chan net.Conn)}
				s.Attach(tt.store)
				go s.Serve(port)
				defer s.Close()
				client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
				body := silence{last: time.Now()}
				response, err := client.Post("http://localhost/api/v1/backup", "", nil)
				if err != nil {
					t.Fatal(err)
				}
				defer response.Body.Close()
				body.r = response.Body
				file, err := backupfile.NewReader(&body)
				if err != nil {
					t.Fatal(err)
				}
				if err := file.Copy(new(bytes.Buffer), func(string, int64, int64) {}); !errors.Is(err, tt.want) {
					t.Fatalf("got %v, want %v", err, tt.want)
				}
				if (body.longest > 2*time.Second) != tt.silent {
					t.Errorf("the longest silence was %v", body.longest)
				}
				if want := st.Stats().LSN; tt.want == nil && file.Header.LSN != want {
					t.Errorf("the backup is at LSN %d, want %d", file.Header.LSN, want)
				}
			})
		})
	}
}
