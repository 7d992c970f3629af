package metrics_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"qserver/access"
	"qserver/admin/metrics"
	"qserver/internal/histogram"
	"qserver/jobs/attempts"
	"qserver/jobs/joblog"
	"qserver/jobs/storewait"
	"qserver/storage"
	"qserver/storage/settings"
)

// store is a store of numbers.
type store struct {
	stats    storage.Stats
	queues   []storage.QueueStats
	writable error
	master   string
}

func (s *store) Stats() storage.Stats { return s.stats }
func (s *store) Writable() error      { return s.writable }
func (s *store) Master() string       { return s.master }
func (s *store) EachQueue(_ string, use func(*storage.QueueStats) bool) {
	for i := range s.queues {
		if !use(&s.queues[i]) {
			return
		}
	}
}

func (s *store) BatchUsageByQueue() map[string]*storage.BatchUsage { return nil }

// StoreWaits has three workers of mail, and one of a queue that does not exist.
func (s *store) StoreWaits() []storewait.Hint {
	return []storewait.Hint{
		{Name: "web-2", Queue: "mail", Store: "database"},
		{Name: `web-1"`, Queue: "mail", Store: "database"},
		{Address: "10.0.0.1:7", Queue: "mail", Store: "redis"},
		{Name: "web-2", Queue: "missing", Store: "database"},
	}
}

// Classes has a job class in mail that keeps failing, and one in a queue that has been removed.
func (s *store) Classes() *attempts.Classes {
	r := attempts.Recorder{Classes: attempts.NewClasses()}
	for i, queue := range append([]string{"removed"}, slices.Repeat([]string{"mail"}, 6)...) {
		note := attempts.NewNote(time.Second)
		r.Classes.Assign(&note, []byte(`App\"Mail"`))
		r.End(&note, &attempts.Ended{Time: time.Now().Add(-time.Minute).UnixMilli(), Queue: queue, Outcome: "succeeded", Run: 2 * time.Second}, i > 1)
	}
	return r.Classes
}

func counts(d ...time.Duration) (c histogram.Counts[uint64]) {
	for _, d := range d {
		c.Add(d)
	}
	return c
}

// full is a server that has every metric.
func full(t *testing.T) metrics.Options {
	mail := storage.QueueStats{Name: "mail", Items: 7, Ready: 4, Reserved: 1, Delayed: 2, Dead: 3, Bytes: 700, Age: 1500 * time.Millisecond,
		TotalItems: 20, TotalAcked: 9, TotalExpired: 1, Pause: settings.Pause{Reserve: true, Enqueue: true},
		OldestReserved: time.Minute, Waiters: 5, Working: 1, Returned: 6, Gets: 16, Redelivered: 4,
		Failed: 3, Lapsed: 2, Disconnected: 1, Died: 3, UnsafeAcks: 6, FoundWaiting: 10, TimedOut: 8}
	st := &store{queues: []storage.QueueStats{mail, {Name: "shop"}}, stats: storage.Stats{QueueStats: mail, Queues: 2, LSN: 99, Path: t.TempDir(),
		Wait: counts(2*time.Millisecond, time.Second, 48*time.Hour), Work: counts(time.Second), Commit: counts(time.Millisecond)}}
	st.stats.StoppedQueue = "bills"
	return metrics.Options{
		Version: "1.2.3",
		JobLog:  func() joblog.Stats { return joblog.Stats{Entries: 9, Dropped: 2, Bytes: 500} },
		Store:   func() metrics.Source { return st },
		Clients: func() metrics.Clients {
			return metrics.Clients{Connections: 3, Accepted: 30, Commands: map[string]histogram.Counts[uint64]{"get": counts(time.Millisecond), "set": counts()}}
		},
		LastBackup:      func() time.Time { return time.Unix(1e9, 0) },
		ReloadFailure:   func() error { return nil },
		PairProblem:     func() string { return "no_master" },
		DiskSlow:        func() bool { return false },
		LeaderChanges:   func() (all, unplanned int64) { return 5, 3 },
		HTTPConnections: func() int64 { return 2 },
		ClockOffsets:    func() map[string]time.Duration { return map[string]time.Duration{"2": -time.Second} },
		Certificates:    func() map[string]time.Time { return map[string]time.Time{"tls-cert": time.Unix(2e9, 0)} },
		Differences: func() []metrics.Difference {
			return []metrics.Difference{{Server: "b:7001", Name: "sync", Value: "enqueue", LeaderValue: "always"}}
		},
		Replicas: func() []metrics.Replica {
			return []metrics.Replica{{"2", true, 5, time.Second}, {"10.0.0.3:1979", false, -1, -1}}
		},
		Master: func() (metrics.Replica, bool) { return metrics.Replica{Connected: true, Lag: time.Second}, true },
	}
}

func ask(t *testing.T, h http.Handler, method string, queues ...string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, "/metrics?"+url.Values{"queue": queues}.Encode(), nil))
	return w
}

// scrape returns the answer as Prometheus understands it.
func scrape(t *testing.T, o metrics.Options, queues ...string) map[string]*dto.MetricFamily {
	t.Helper()
	w := ask(t, metrics.Handler(o), "GET", queues...)
	if w.Code != http.StatusOK {
		t.Fatalf("metrics of the queues %q: got %d %s, want 200", queues, w.Code, w.Body)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	return families
}

// values returns what a metric has, as LABEL=VALUE …: NUMBER.
func values(f *dto.MetricFamily) (all []string) {
	for _, m := range f.GetMetric() {
		var labels []string
		for _, l := range m.Label {
			labels = append(labels, l.GetName()+"="+l.GetValue())
		}
		slices.Sort(labels)
		all = append(all, strings.TrimSpace(fmt.Sprint(strings.Join(labels, " "), " ", m.GetGauge().GetValue()+m.GetCounter().GetValue())))
	}
	slices.Sort(all)
	return all
}

func TestValues(t *testing.T) {
	got := scrape(t, full(t), "mail")
	for name, want := range map[string][]string{
		"qserver_build_info":                    {"version=1.2.3 1"},
		"qserver_recovering":                    {"0"},
		"qserver_leads":                         {"1"},
		"qserver_writable":                      {"1"},
		"qserver_messages":                      {"state=dead 3", "state=delayed 2", "state=ready 4", "state=reserved 1"},
		"qserver_unsafe_acks_total":             {"6"},
		"qserver_delivered_total":               {"found=after_wait 10", "found=at_once 6"},
		"qserver_returned_total":                {"reason=disconnected 1", "reason=failed 3", "reason=lapsed 2"},
		"qserver_replica_connected":             {"replica=10.0.0.3:1979 0", "replica=2 1"},
		"qserver_replica_lag_records":           {"replica=2 5"},
		"qserver_replica_lag_seconds":           {"replica=2 1"},
		"qserver_queue_messages":                {"queue=mail state=dead 3", "queue=mail state=delayed 2", "queue=mail state=ready 4", "queue=mail state=reserved 1"},
		"qserver_queue_oldest_age_seconds":      {"queue=mail 1.5"},
		"qserver_queue_oldest_reserved_seconds": {"queue=mail 60"},
		"qserver_queue_waiting_consumers":       {"queue=mail 5"},
		"qserver_queue_store_waiting_workers":   {`queue=mail store=database worker=web-1" 2`, "queue=mail store=redis worker=10.0.0.1:7 1"},
		"qserver_queue_working_consumers":       {"queue=mail 1"},
		"qserver_queue_enqueue_paused":          {"queue=mail 1"},
		"qserver_unreadable":                    {"stopped_queue=bills 1"},
		"qserver_queue_paused":                  {"queue=mail 1"},
		"qserver_queue_enqueued_total":          {"queue=mail 20"},
		"qserver_queue_acked_total":             {"queue=mail 9"},
		"qserver_class_attempts_total":          {`class=App\"Mail" outcome=failed queue=mail 5`, `class=App\"Mail" outcome=succeeded queue=mail 1`},
		"qserver_class_failing":                 {`class=App\"Mail" queue=mail 1`},
		"qserver_class_wait_seconds_total":      {`class=App\"Mail" queue=mail 6`},
		"qserver_class_run_seconds_total":       {`class=App\"Mail" queue=mail 12`},
		"qserver_job_log_dropped_total":         {"2"},
		"qserver_queue_died_total":              {"queue=mail 3"},
	} {
		if got := values(got[name]); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	wait := got["qserver_wait_seconds"].Metric[0].Histogram
	if n, sum := wait.GetSampleCount(), wait.GetSampleSum(); n != 3 || sum != 48*3600+1.002 {
		t.Errorf("wait: got %d samples with a sum of %v s, want 3 with 48 hours and 1.002 s", n, sum)
	}
	if first := wait.Bucket[0]; first.GetCumulativeCount() != 0 || first.GetUpperBound() != 0.0001 {
		t.Errorf("wait: the first bucket is %v, want no samples up to 0.0001", first)
	}
	if last := wait.Bucket[22]; last.GetCumulativeCount() != 2 {
		t.Errorf("wait: the last bucket is %v, want 2 samples", last)
	}
}

func TestScrapesAreCompressed(t *testing.T) {
	request := httptest.NewRequest(http.MethodGet, "/metrics?queue=mail", nil)
	request.Header.Set("Accept-Encoding", "gzip")
	response := httptest.NewRecorder()
	metrics.Handler(full(t)).ServeHTTP(response, request)
	sent := response.Body.Len()

	if encoding := response.Header().Get("Content-Encoding"); encoding != "gzip" {
		t.Fatalf("got the encoding %q, want gzip", encoding)
	}
	unzipped, err := gzip.NewReader(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(unzipped)
	if err != nil || !bytes.Contains(text, []byte(`qserver_queue_messages{queue="mail"`)) {
		t.Errorf("got %v and %q, want the queue's metrics", err, text)
	}
	if sent > len(text)/3 {
		t.Errorf("%d bytes were sent for %d, want at most a third", sent, len(text))
	}
}

func TestJobClassesNeedSee(t *testing.T) {
	permissions, err := access.Parse("count=* see=removed")
	if err != nil {
		t.Fatal(err)
	}
	w, ctx := httptest.NewRecorder(), access.WithUser(t.Context(), access.User{Name: "prometheus", Permissions: permissions})
	metrics.Handler(full(t)).ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/metrics?queue=.*", nil))
	for part, want := range map[string]bool{`"mail",class=`: false, `"removed",class=`: true, `qserver_queue_failing_classes{queue="mail"} 1`: true} {
		if strings.Contains(w.Body.String(), part) != want {
			t.Errorf("%s: want it present: %v", part, want)
		}
	}
}

func TestWhatAServerKnows(t *testing.T) {
	for _, tt := range []struct {
		name            string
		change          func(*metrics.Options, *store)
		has, hasNot     []string
		writable, leads []string
	}{
		{"a leader with a full disk", func(_ *metrics.Options, st *store) { st.writable = storage.ErrDiskFull },
			[]string{"qserver_messages", "qserver_queue_messages", "qserver_wait_seconds"}, nil, []string{"0"}, []string{"1"}},
		{"a slave", func(_ *metrics.Options, st *store) { st.master, st.writable = "a:1978", storage.ErrReadOnly },
			[]string{"qserver_log_lsn", "qserver_disk_free_bytes", "qserver_commit_seconds"},
			[]string{"qserver_messages", "qserver_waiting_consumers", "qserver_queue_messages", "qserver_wait_seconds", "qserver_died_total"}, nil, []string{"0"}},
		{"a follower", func(o *metrics.Options, st *store) { st.master, o.HasLeader = "a:1979", func() bool { return true } },
			nil, []string{"qserver_messages", "qserver_queue_messages"}, []string{"1"}, []string{"0"}},
		{"a follower without a leader", func(o *metrics.Options, st *store) { st.master, o.HasLeader = "a:1979", func() bool { return false } },
			nil, nil, []string{"0"}, []string{"0"}},
		{"recovery", func(o *metrics.Options, _ *store) { o.Store = func() metrics.Source { return nil } },
			[]string{"qserver_recovering", "go_goroutines", "qserver_connections"}, []string{"qserver_log_lsn", "qserver_messages"}, nil, nil},
		{"nothing known", func(o *metrics.Options, _ *store) { *o = metrics.Options{} },
			[]string{"qserver_recovering", "go_goroutines"}, []string{"qserver_connections", "qserver_replica_connected"}, nil, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o := full(t)
			tt.change(&o, o.Store().(*store))
			got := scrape(t, o, ".*")
			for _, name := range tt.has {
				if got[name] == nil {
					t.Errorf("%s is missing", name)
				}
			}
			for _, name := range tt.hasNot {
				if got[name] != nil {
					t.Errorf("there is %v", got[name])
				}
			}
			if writable, leads := values(got["qserver_writable"]), values(got["qserver_leads"]); !slices.Equal(writable, tt.writable) || !slices.Equal(leads, tt.leads) {
				t.Errorf("writable: got %q, want %q; leads: got %q, want %q", writable, tt.writable, leads, tt.leads)
			}
		})
	}
}

func TestFilter(t *testing.T) {
	names := []string{"mail", "mail.new", "shop", "a\nb", "é\"{}\\", "\xff", `\xff`, "\xfe", `\`, `\\xff`, "\\\xff", "�"}
	o := full(t)
	st := o.Store().(*store)
	st.queues = nil
	for _, name := range names {
		st.queues = append(st.queues, storage.QueueStats{Name: name})
	}
	for _, tt := range []struct {
		ask  []string
		want []string // labels
	}{
		{nil, nil},
		{[]string{"mai"}, nil},
		{[]string{"mail"}, []string{"mail"}},
		{[]string{"mail", "shop|nothing"}, []string{"mail", "shop"}},
		{[]string{"(?i)MAIL.*"}, []string{"mail", "mail.new"}},
		{[]string{".*"}, []string{"mail", "mail.new", "shop", "a\nb", "é\"{}\\", `\xff`, `\x5cxff`, `\xfe`, `\`, `\\x5cxff`, `\\xff`, "�"}},
	} {
		var got []string
		for _, m := range scrape(t, o, tt.ask...)["qserver_queue_message_bytes"].GetMetric() {
			got = append(got, m.Label[0].GetValue())
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%q: got %q, want %q", tt.ask, got, tt.want)
		}
	}
}

func TestRefused(t *testing.T) {
	h := metrics.Handler(full(t))
	for _, tt := range []struct {
		method, queue string
		code          int
		says          string
	}{
		{"POST", "", 405, "GET, HEAD"},
		{"GET", "a(", 400, "missing closing )"},
		{"GET", "a)|(b", 400, "unexpected )"},
		{"GET", strings.Repeat("a", 1001), 400, "at most 1000"},
		{"GET", "(a{1000}){1000}", 400, "invalid repeat count"},
		{"GET", "(?:" + strings.Repeat("a?", 100) + "){1000}", 400, "takes more than 1000 steps"},
		{"GET", strings.Repeat("a", 1000), 200, ""},
		{"HEAD", "a", 200, ""},
	} {
		w := ask(t, h, tt.method, tt.queue)
		if w.Code != tt.code || !strings.Contains(w.Body.String(), tt.says) {
			t.Errorf("%s %.20q: got %d %.200s, want %d %q", tt.method, tt.queue, w.Code, w.Body, tt.code, tt.says)
		}
	}
}

// stuck is a client that takes nothing until it is released.
type stuck struct {
	*httptest.ResponseRecorder
	began, release chan struct{}
}

func (s *stuck) Write([]byte) (int, error) {
	select {
	case s.began <- struct{}{}:
	default:
	}
	<-s.release
	return 0, errors.New("connection closed")
}

func TestSlowReaders(t *testing.T) {
	h := metrics.Handler(full(t))
	began, release, ended := make(chan struct{}, 4), make(chan struct{}), make(chan struct{})
	for range 4 {
		go func() {
			h.ServeHTTP(&stuck{httptest.NewRecorder(), began, release}, httptest.NewRequest("GET", "/metrics?queue=.*", nil))
			ended <- struct{}{}
		}()
	}
	for range 4 {
		<-began
	}
	if w := ask(t, h, "GET", ".*"); w.Code != 503 {
		t.Errorf("a fifth list of queues: got %d, want 503", w.Code)
	}
	if w := ask(t, h, "GET"); w.Code != 200 {
		t.Errorf("the server's own metrics meanwhile: got %d, want 200", w.Code)
	}
	close(release)
	for range 4 {
		<-ended
	}
	if w := ask(t, h, "GET", ".*"); w.Code != 200 {
		t.Errorf("a list of queues afterwards: got %d, want 200", w.Code)
	}
}

// BenchmarkTargetScrapeSize compares a scrape of a thousand queues with and without compression.
func BenchmarkTargetScrapeSize(b *testing.B) {
	const rounds = 21
	st := &store{}
	for i := range 1000 {
		name := fmt.Sprintf("shop.customer%d.mail", i)
		st.queues = append(st.queues, storage.QueueStats{Name: name, Ready: int64(i), Age: time.Duration(i) * time.Millisecond})
	}
	h := metrics.Handler(metrics.Options{Store: func() metrics.Source { return st }})

	sizes, times := map[string]int{}, map[string][]time.Duration{}
	for range rounds {
		for _, encoding := range []string{"identity", "gzip"} {
			request, response := httptest.NewRequest("GET", "/metrics?queue=.*", nil), httptest.NewRecorder()
			request.Header.Set("Accept-Encoding", encoding)
			began := time.Now()
			h.ServeHTTP(response, request)
			times[encoding] = append(times[encoding], time.Since(began))
			sizes[encoding] = response.Body.Len()
		}
	}

	for encoding, took := range times {
		slices.Sort(took)
		b.Logf("%s: %d bytes in %v", encoding, sizes[encoding], took[rounds/2])
	}
	if sizes["gzip"] > sizes["identity"]/10 {
		b.Error("want at most a tenth of the bytes with gzip")
	}
}
