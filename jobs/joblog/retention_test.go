package joblog

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/zstd"

	"qserver/jobs/attempts"
)

// onDisk returns the uncompressed text of the files whose names match a pattern.
func onDisk(t *testing.T, l *Log, pattern string) string {
	synctest.Wait()
	names, err := filepath.Glob(filepath.Join(l.opts.Dir, pattern))
	must(t, err)
	decoder, err := zstd.NewReader(nil)
	must(t, err)
	defer decoder.Close()
	var all strings.Builder
	for _, name := range names {
		text, err := os.ReadFile(name)
		must(t, err)
		if strings.HasSuffix(name, compressedSuffix) {
			text, err = decoder.DecodeAll(text, nil)
			must(t, err)
		}
		all.Write(text)
	}
	return all.String()
}

func TestAgeRemovesEntriesOfIdleLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{Age: 10 * time.Second})
		add(l, "mail", 1, "first")
		time.Sleep(4 * time.Second)
		add(l, "mail", 2, "second")
		time.Sleep(5 * time.Second)
		want(t, find(t, Query{}, l), "[[2] [1]]", "")

		time.Sleep(2 * time.Second)
		if text := onDisk(t, l, "*"); strings.Contains(text, "first") {
			t.Errorf("the first entry remains: %s", text)
		}
		h := find(t, Query{}, l)
		want(t, h, "[[2]]", "")
		if covered := time.Since(h.Coverage[0].From); covered != l.opts.Age {
			t.Errorf("the log claims to cover %s", covered)
		}

		time.Sleep(4 * time.Second)
		if text := onDisk(t, l, "*.ndjson*"); text != "" || l.Stats().Bytes != stateBytes {
			t.Errorf("%+v, and entries remain: %s", l.Stats(), text)
		}
		l.Close(t.Context())
		l = start(t, l.opts)
		add(l, "mail", 3, "third")
		want(t, find(t, Query{}, l), "[[3]]", "stopped:0")
	})
}

func TestAgeAppliesToExistingFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		l.Add(&attempts.Ended{Time: time.Now().Add(20 * time.Second).UnixMilli(), Queue: "q", ID: 5000}) // then the clock is set back
		fill(t, l, 2000, time.Millisecond)
		time.Sleep(20 * time.Second)
		add(l, "mail", 5001, "recent")
		l.Close(t.Context())
		l = start(t, Options{Dir: l.opts.Dir, Age: 10 * time.Second})
		want(t, find(t, Query{}, l), "[[5001] [5000]]", "stopped:0")
		if strings.Contains(onDisk(t, l, "*"), "MailJob") {
			t.Error("old entries remain")
		}
	})
}

func TestPlainFileOutlastsOneRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{})
		add(l, "mail", 5000, "unshipped")
		for rotations := 0; rotations < 2; {
			fill(t, l, 200, time.Millisecond)
			rotations = len(l.flush(t.Context()).closed)
			if kept := strings.Contains(onDisk(t, l, "*.ndjson"), "unshipped"); kept != (rotations < 2) {
				t.Fatalf("after %d rotations, a plain file has the entry: %t", rotations, kept)
			}
			if copies := strings.Count(onDisk(t, l, "*.ndjson*"), "unshipped"); copies != 1 {
				t.Fatalf("after %d rotations, the files have %d copies of the entry", rotations, copies)
			}
			want(t, find(t, Query{ID: 5000}, l), "[[5000]]", "")

			crashed := t.TempDir()
			must(t, os.CopyFS(crashed, os.DirFS(l.opts.Dir)))
			want(t, find(t, Query{ID: 5000}, start(t, Options{Dir: crashed})), "[[5000]]", "crashed:0")
		}
		l.Close(t.Context())
		if plain, _ := filepath.Glob(filepath.Join(l.opts.Dir, "*.ndjson")); len(plain) != 1 {
			t.Errorf("release 1.4 would read only the last of %v", plain)
		}
	})
}

func TestFailedExpiryLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, Options{Age: 10 * time.Second})
		add(l, "mail", 1, "first")
		time.Sleep(4 * time.Second)
		add(l, "mail", 2, "second")
		time.Sleep(7 * time.Second)
		synctest.Wait()
		name := filepath.Join(l.opts.Dir, l.flush(t.Context()).closed[0].compressedName())
		must(t, os.Rename(name, name+".moved"))
		must(t, os.Symlink(name+".moved", name)) // the log refuses to open it

		time.Sleep(time.Second)
		synctest.Wait()
		add(l, "mail", 3, "third")
		l.flush(t.Context())
		must(t, os.Rename(name+".moved", name))
		want(t, find(t, Query{}, l), "[[3] [2]]", "")
	})
}

func TestExpiryDuringSearchIsNoGap(t *testing.T) {
	for wait, entries := range map[time.Duration]int{7 * time.Second: 1, 12 * time.Second: 0} {
		synctest.Test(t, func(t *testing.T) {
			l := start(t, Options{Age: 10 * time.Second})
			add(l, "mail", 1, "first")
			time.Sleep(4 * time.Second)
			add(l, "mail", 2, "second")
			l.scanning <- struct{}{} // holds the search after it has listed the files
			time.AfterFunc(wait+time.Millisecond, func() { <-l.scanning })
			r, err := l.Scan(t.Context(), Request{Permissions: "see=*", Budget: time.Minute})
			must(t, err)
			if len(r.Lines) != entries || len(r.Coverage.Gaps) > 0 || time.Since(r.Coverage.From) > 11*time.Second {
				t.Errorf("after %s: %d entries, %+v", wait, len(r.Lines), r.Coverage)
			}
		})
	}
}
