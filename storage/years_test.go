package storage_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/api"
	charts "qserver/admin/history"
	"qserver/admin/journal"
	"qserver/admin/metrics"
	"qserver/admin/routes"
	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
)

const (
	simulatedWeek = 7 * 24 * time.Hour
	steadyClasses = 20
)

// TestFiveYears runs short-lived queues, classes, errors, pauses and recurring jobs beside a steady queue, on a server
// that never restarts. For the last rounds, a new server runs only the steady queue, and both must then answer alike.
//
// A round is one busy minute. The servers are suspended between rounds, because their timers tick every second.
func TestFiveYears(t *testing.T) {
	const sharedRounds = 3
	weeksPerRound := testmode.Size(1, 10)
	allRounds := 5 * 52 / weeksPerRound
	rounds := testmode.Size(allRounds, 2*sharedRounds)
	queuesPerRound := testmode.Size(70, 10)

	synctest.Test(t, func(t *testing.T) {
		old := startAgingServer(t)
		servers := []*agingServer{old}
		var midlife map[string]int
		for round := range rounds {
			suspendUntilNextRound(servers, time.Duration(weeksPerRound)*simulatedWeek)
			if round == rounds-sharedRounds {
				servers = append(servers, startAgingServer(t))
			}

			for _, s := range servers {
				s.startSampling()
				s.runSteadyQueue(round, round == rounds-1)
			}
			for i := range queuesPerRound {
				old.runShortLivedQueue(round*queuesPerRound + i)
			}
			time.Sleep(65 * time.Second) // dead letters expire once a minute
			for _, s := range servers {
				s.stopSampling()
			}
			old.tidyUp(round * queuesPerRound)

			if round == allRounds*3/5 { // the tables are full by now
				midlife = old.memory()
			}
		}

		if rounds == allRounds {
			checkNoGrowth(t, midlife, old.memory())
		}
		checkSameAnswers(t, old, servers[1])
		if got := strings.Count(old.call("GET /queues/steady/classes", ""), fmt.Sprintf(`Job","succeeded":%d,`, rounds)); got != steadyClasses {
			t.Errorf("%d steady classes have all of their %d successes, want %d", got, rounds, steadyClasses)
		}
	})
}

// agingServer is a store with the history, the journals and the API above it.
type agingServer struct {
	*testing.T
	store        *storage.Store
	api          *api.Handler
	stopSampling func()
}

func startAgingServer(t *testing.T) *agingServer {
	s := &agingServer{T: t}
	var err error
	s.store, err = storage.Open(t.TempDir(), storage.Options{SegmentBytes: 1 << 20, MinFreeDisk: 1, Sync: storage.SyncNever})
	s.must(err)
	t.Cleanup(func() { s.must(s.store.Close()) })

	recorder, err := charts.Open(filepath.Join(t.TempDir(), "history"), slog.New(slog.DiscardHandler))
	s.must(err)
	t.Cleanup(func() { s.must(recorder.Close()) })

	s.api = api.New(api.Options{Store: s.store, History: recorder})
	journals := journal.NewGroup(s.store)
	recorder.Share(journals)
	s.api.Audit.Share(journals.Audit)

	s.call("PATCH /queues/steady/settings", `{"dead_ttl": "24h"}`)
	s.call("PATCH /patterns/import.*/settings", `{"dead_ttl": "1s"}`)
	s.call("PUT /cron/steady", `{"queue": "steady", "line": "0 12 * * *", "body": ""}`)
	return s
}

func (s *agingServer) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// call returns the response to an API request, once the work that it has started is done.
func (s *agingServer) call(request, body string) string {
	s.Helper()
	method, path, _ := strings.Cut(request, " ")
	w := httptest.NewRecorder()
	s.api.ServeHTTP(w, httptest.NewRequest(method, routes.APIPrefix+path, strings.NewReader(body)))
	if w.Code >= 300 {
		s.Fatalf("%v: %s %s: got %d %s, want success", time.Now(), request, body, w.Code, w.Body)
	}

	synctest.Wait()
	return w.Body.String()
}

// startSampling records the history, out of step with the store's timers so that their order does not matter.
func (s *agingServer) startSampling() {
	ctx, cancel := context.WithCancel(s.Context())
	time.AfterFunc(time.Second/2, func() { s.api.History.Run(ctx, s.store) })
	s.stopSampling = func() {
		cancel()
		synctest.Wait()
	}
}

func suspendUntilNextRound(servers []*agingServer, length time.Duration) {
	pause := time.Until(time.Now().Truncate(length).Add(length))
	for _, s := range servers {
		go storage.Freeze(s.store, pause, func() {})
	}
	time.Sleep(pause)
	synctest.Wait()
}

// lettersOf spells n so that error classes do not mask it.
func lettersOf(n int) string {
	return strings.Map(func(digit rune) rune { return digit - '0' + 'g' }, fmt.Sprintf("%06d", n))
}

// deliver enqueues a job of a class, and reserves it.
func (s *agingServer) deliver(worker *storage.Session, name []byte, class string, put storage.PutRequest) storage.Pick {
	s.Helper()
	put.Body = fmt.Appendf(nil, `{"job_class":%q,"job_id":"1","arguments":[]}`, class)
	_, err := worker.Enqueue(name, put)
	s.must(err)
	s.must(worker.Commit())

	delivery, ok, err := worker.Reserve(name, storage.ReserveOptions{})
	s.must(err)
	if !ok {
		s.Fatalf("%v: %s delivers nothing, want a job of %s", time.Now(), name, class)
	}
	return storage.Pick{Receipt: delivery.Receipt}
}

// runSteadyQueue deploys, and runs the same classes as in every round. A bad deploy adds one that always fails.
func (s *agingServer) runSteadyQueue(round int, badDeploy bool) {
	name := []byte("steady")
	worker := s.store.NewSession()
	defer worker.Close()
	for host := range 14 {
		s.call("POST /marks", fmt.Sprintf(`{"text": "deploy to web%d"}`, host))
	}

	if recurring, ok, err := worker.Reserve(name, storage.ReserveOptions{}); ok || err != nil {
		s.must(err)
		s.must(worker.Ack(name, storage.Pick{Receipt: recurring.Receipt}))
	}
	for i := range steadyClasses {
		s.must(worker.Ack(name, s.deliver(worker, name, lettersOf(i)+"Job", storage.PutRequest{})))
	}

	why := []byte("cannot reach " + lettersOf(round))
	fail := func(class string, how queue.Retry) {
		s.must(worker.Fail(name, s.deliver(worker, name, class, storage.PutRequest{}), storage.Failure{How: how, Delay: time.Hour, Text: why}))
	}
	fail(lettersOf(0)+"Job", queue.RetryNever)
	if badDeploy {
		for range 5 {
			fail("Broken", queue.RetryAfterDelay)
		}
		s.must(worker.AckFailed(name, s.deliver(worker, name, "Broken", storage.PutRequest{}), why))
	}
	s.must(worker.Commit())
}

// runShortLivedQueue uses a queue whose names and errors never occur again.
func (s *agingServer) runShortLivedQueue(n int) {
	word := lettersOf(n)
	name := []byte("import." + word)
	why := []byte("cannot import " + word)
	worker := s.store.NewSession()
	defer worker.Close()
	s.must(worker.SetName(word))

	s.must(worker.Ack(name, s.deliver(worker, name, word, storage.PutRequest{Group: word, Key: word, Dedup: name})))
	s.must(worker.AckSkipped(name, s.deliver(worker, name, word+"Skipped", storage.PutRequest{}), nil))
	s.must(worker.AckFailed(name, s.deliver(worker, name, word, storage.PutRequest{}), why))
	s.must(worker.Fail(name, s.deliver(worker, name, word, storage.PutRequest{}), storage.Failure{How: queue.RetryNever, Text: why}))
	expiring := s.deliver(worker, name, word, storage.PutRequest{Expire: time.Now().Add(20 * time.Second)})
	s.must(worker.Fail(name, expiring, storage.Failure{How: queue.RetryAfterDelay, Delay: 5 * time.Second, Text: why}))
	s.must(worker.Commit())

	s.call("POST /queues/import."+word+"/pause", `{"until": "10s"}`)
	s.call("POST /patterns/"+word+".*/pause", `{"until": "10s"}`)
	s.must(s.store.SetRecurringJob(storage.RecurringJob{Name: word, Queue: string(name), Line: "* * * * *", TTL: time.Second}))
}

// tidyUp does what an operator would: it looks around, acts on the short-lived queue n, and removes recurring jobs.
func (s *agingServer) tidyUp(n int) {
	path := "/queues/import." + lettersOf(n)
	s.call("GET /summary", "")
	s.call("POST "+path+"/messages", `{"body": ""}`)
	s.call("GET "+path+"/backlog", "")
	s.call("GET "+path+"/count?state=ready&select=true", "")
	for range 7 {
		s.call("POST "+path+"/actions", `{"do": "delete", "state": "ready"}`)
	}

	for _, job := range s.store.RecurringJobs() {
		if job.Name != "steady" {
			s.must(s.store.RemoveRecurringJob(job.Name))
		}
	}
}

func (s *agingServer) memory() map[string]int {
	synctest.Wait()
	return footprintOf(s.api)
}

// stillFilling matches the bounded tables that are not at a steady size after three years: the audit log and two caches,
// which drop many entries at once, and the charts of classes, whose memory is allocated in advance.
var stillFilling = regexp.MustCompile(`api\.(Audit\.recent|auditEntry)|attempts\.(name|row\.series)|api\.(scan|classScan)|apitypes\.(Breakdown|Change)`)

func checkNoGrowth(t *testing.T, before, after map[string]int) {
	const tolerance = 2 << 10 // three bytes for each queue in between
	for field, bytes := range after {
		if bytes > before[field]+tolerance && !stillFilling.MatchString(field) {
			t.Errorf("%s takes %d bytes after five years, want the %d that it took after three", field, bytes, before[field])
		}
	}
}

// lifetimeValues matches IDs, totals and the failure rate, in which every earlier attempt has some weight.
var lifetimeValues = regexp.MustCompile(`"(id|last_id|sample|failure_rate|\w+_total)":[\d.]+|Job","succeeded":\d+,"failed":\d+|\],"since_ms":\d+|_(total|ratio)\{.*`)

// steadyAnswers returns what the server says about the steady queue, by path.
func (s *agingServer) steadyAnswers() map[string]string {
	answers := map[string]string{}
	for _, path := range []string{
		"", "/settings", "/classes", "/errors", "/retries", "/failures", "/groups", "/backlog?state=delayed",
		"/messages?state=dead", "/messages?state=delayed", "/history?range=hour", "/history?range=week",
	} {
		answers["/queues/steady"+path] = s.call("GET /queues/steady"+path, "")
	}

	w := httptest.NewRecorder()
	metrics.Handler(metrics.Options{Store: func() metrics.Source { return s.store }}).ServeHTTP(w, httptest.NewRequest("GET", "/metrics?queue=steady", nil))
	for line := range strings.Lines(w.Body.String()) {
		if strings.Contains(line, `queue="steady"`) {
			answers["/metrics"] += line
		}
	}
	return answers
}

func checkSameAnswers(t *testing.T, old, young *agingServer) {
	got := old.steadyAnswers()
	for path, want := range young.steadyAnswers() {
		if lifetimeValues.ReplaceAllString(got[path], "") != lifetimeValues.ReplaceAllString(want, "") {
			t.Errorf("%s: the old server answers\n%s\nwant, apart from IDs and totals, the new one's\n%s", path, got[path], want)
		}
	}

	const alert = `qserver_class_failing{queue="steady",class="Broken"} 1`
	if !strings.Contains(got["/metrics"], alert) {
		t.Errorf("the old server's metrics are\n%s\nwant %s", got["/metrics"], alert)
	}
}
