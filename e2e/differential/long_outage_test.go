//go:build e2e

package differential

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// longOutageApp is a framework in [BenchmarkTargetLongOutage]. Its producer enqueues a job with one attempt for each
// line of its input, which is the job's name. A job notes "start NAME TIME", inserts an order, and notes
// "end NAME TIME". A name that starts with "trickle" omits the insert, and one that starts with "group" has a group.
// One that starts with "declined" throws an error of its own before the insert.
type longOutageApp struct {
	name, queue      string
	producer, worker func(*outage) *exec.Cmd
}

var longOutageApps = []longOutageApp{
	{
		name: "Rails", queue: "default",
		producer: func(o *outage) *exec.Cmd { return railsCommand(o.run, "", "ruby", "long_outage.rb") },
		worker: func(o *outage) *exec.Cmd {
			return railsCommand(o.run, "", "gems/bin/qserver-worker", "-q", "default", "long_outage.rb")
		},
	},
	{
		name: "Laravel", queue: "default",
		producer: func(o *outage) *exec.Cmd {
			return laravelArtisan(o.run, "app:run",
				phpTimedJobs("DB::insert", `dispatch(new Job('job', $code, tries: 1))->onGroup($group);`))
		},
		worker: func(o *outage) *exec.Cmd { return laravelArtisan(o.run, "queue:work", "--sleep=0") },
	},
	{
		name: "Symfony", queue: "plain",
		producer: func(o *outage) *exec.Cmd {
			return symfonyConsole(o.run, "app:run", phpTimedJobs("$this->database->executeStatement",
				`$this->send(new Task('job', $code), 'plain', new Qserver\Symfony\QserverStamp(group: $group));`))
		},
		worker: func(o *outage) *exec.Cmd { return symfonyConsole(o.run, "messenger:consume", "plain") },
	},
	{
		name: "Celery", queue: "celery",
		producer: func(o *outage) *exec.Cmd { return celeryPython(o, "TEST_STORE=django", "long_outage.py") },
		worker: func(o *outage) *exec.Cmd {
			return celeryPython(o, "TEST_STORE=django",
				"-m", "celery", "-A", "long_outage", "worker", "-c", "1", "--without-mingle", "--without-gossip")
		},
	},
}

// phpTimedJobs returns a producer's code. execute is a function that runs SQL, and dispatch enqueues $code in $group.
func phpTimedJobs(execute, dispatch string) string {
	return `while ($name = trim((string) fgets(STDIN))) {
		$group = str_starts_with($name, 'group') ? 'group' : null;
		$write = str_starts_with($name, 'trickle') ? '' : '` + execute + `("INSERT INTO orders DEFAULT VALUES");';
		$write = str_starts_with($name, 'declined') ? 'throw new \DomainException("declined");' : $write;
		$code = "note('start $name ' . microtime(true)); $write note('end $name ' . microtime(true));";
		` + dispatch + `
	}`
}

// BenchmarkTargetLongOutage stops each framework's PostgreSQL for ten minutes, and prints what that costs. The
// four runs overlap, and take up to 25 minutes.
//
// QSERVER_TEST_OUTAGE changes the outage's length, and QSERVER_TEST_OUTAGE_LIMIT how long to wait for the jobs
// after it. The flag -run selects runs:
//
//	QSERVER_TEST_OUTAGE=20s go test -v -tags e2e ./e2e/differential -run '^$/Rails' -bench LongOutage
func BenchmarkTargetLongOutage(b *testing.B) {
	length := longOutageSetting(b, "QSERVER_TEST_OUTAGE")
	limit := longOutageSetting(b, "QSERVER_TEST_OUTAGE_LIMIT")

	var booting sync.Mutex // lets one run at a time boot its workers
	var mu sync.Mutex      // guards rows
	var rows []string
	play := func(t *testing.T, app longOutageApp) {
		o := &longOutage{app: app, sent: map[string]time.Time{}}
		o.boot(t, &booting)
		cost := o.measure(length, limit)

		mu.Lock()
		rows = append(rows, fmt.Sprintf("| %s | %v |", app.name, cost))
		mu.Unlock()

		if cost.dead+cost.lost+cost.waiting > 0 || cost.mostRuns > 6 || !cost.inOrder {
			t.Errorf("got %v, want all jobs to succeed within six runs, and the group in order", cost)
		}
		if cost.declinedRuns != 2 {
			t.Errorf("two jobs that fail for their own reason ran %d times, want once each", cost.declinedRuns)
		}
		testmode.Target(b, app.name+": catching up", max(cost.late, cost.groupLate), 30*time.Second+o.workOff)
	}

	runAsTest(b, func(t *testing.T) {
		var runs sync.WaitGroup
		for _, app := range longOutageApps {
			runs.Go(func() { t.Run(app.name, func(t *testing.T) { play(t, app) }) })
		}
		runs.Wait()
	})

	slices.Sort(rows)
	fmt.Println("| framework | dead letters | failed or vanished | still waiting | repeats | most runs |",
		"late | group late | group in order | trickle's longest wait | worker restarts |")
	fmt.Println(strings.Repeat("| --- ", 11) + "|")
	fmt.Println(strings.Join(rows, "\n"))
}

// runAsTest runs body as a test inside a benchmark. Unlike sub-benchmarks, its subtests can run concurrently and use
// this package's helpers. The flag -run applies only to those subtests.
func runAsTest(b *testing.B, body func(*testing.T)) {
	match := func(pattern, name string) (bool, error) {
		if name == b.Name() {
			return true, nil
		}
		return regexp.MatchString(pattern, name)
	}

	if !testing.RunTests(match, []testing.InternalTest{{Name: b.Name(), F: body}}) {
		b.Fail()
	}
}

func longOutageSetting(b *testing.B, variable string) time.Duration {
	value, err := time.ParseDuration(cmp.Or(os.Getenv(variable), "10m"))
	if err != nil {
		b.Fatalf("%s: %v", variable, err)
	}
	return value
}

// longOutage is one run of a longOutageApp.
type longOutage struct {
	*outage
	app      longOutageApp
	workers  []*outage // each supervises one process
	boots    int       // of all workers
	producer io.Writer
	sent     map[string]time.Time // by the job's name
	latest   string               // the name that was sent last
	workOff  time.Duration        // how long the backlog takes without an outage
}

// boot starts the programs, and has the workers work off a backlog.
func (o *longOutage) boot(t *testing.T, booting *sync.Mutex) {
	booting.Lock()
	defer booting.Unlock()

	o.outage = newOutage(t, qserver, postgresStore)

	// Only Laravel can order a group from a job, and Celery's tasks get their attempts from the queue.
	settings := map[string]any{"group_limit": "ordered"}
	if o.app.name == "Celery" {
		settings["max_deliveries"] = 1
	}
	o.server.API(t, "PATCH queues/"+o.app.queue+"/settings", settings)
	o.sql(`CREATE TABLE orders (id serial PRIMARY KEY);
		CREATE TABLE failed_jobs (id serial, uuid text, connection text, queue text, payload text, exception text,
			failed_at timestamp);`)
	o.env = append(o.env, "TEST_JOBS=0") // the applications enqueue no backlog of their own

	cmd := o.app.producer(o.outage)
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	o.producer = input
	o.start(cmd)

	for range 4 {
		o.workers = append(o.workers, &outage{run: o.run})
		o.until("an idle worker", func() bool {
			o.superviseAll()
			return o.server.State(t, o.app.queue).Waiters >= len(o.workers)
		})
	}

	o.send("first", 1)
	o.await("end first", 1) // the producer has booted
	began := time.Now()
	o.send("warm-up", 43)
	o.await("end warm-up", 43)
	o.workOff = time.Since(began)
	o.Logf("without an outage, the backlog takes %v", o.workOff.Round(time.Millisecond))
}

func (o *longOutage) superviseAll() {
	for _, worker := range o.workers {
		worker.supervise(func(w *outage) *exec.Cmd {
			o.boots++
			return o.app.worker(w)
		})
	}
}

// send has the producer enqueue count jobs. Their names start with kind, and sort in the order of sending.
func (o *longOutage) send(kind string, count int) {
	for range count {
		o.latest = fmt.Sprintf("%s-%05d", kind, len(o.sent))
		o.sent[o.latest] = time.Now()
		if _, err := fmt.Fprintln(o.producer, o.latest); err != nil {
			o.Fatalf("the producer has exited: %v", err)
		}
	}
}

// trickle sends a job every two seconds, and replaces the workers that exit, until done returns true.
func (o *longOutage) trickle(done func() bool) {
	for !done() {
		o.send("trickle", 1)
		for range 4 {
			o.superviseAll()
			time.Sleep(500 * time.Millisecond)
		}
	}
}

// measure plays the outage, and then waits up to limit for the queue to become empty.
func (o *longOutage) measure(length, limit time.Duration) longOutageCost {
	o.postgres.Stop(syscall.SIGINT)
	stopped := time.Now()
	o.send("declined", 1)
	o.send("group", 3)
	o.send("job", 8)
	o.send("declined", 1) // for a worker that knows of the outage
	o.send("job", 32)
	o.trickle(func() bool { return time.Since(stopped) >= length })

	o.postgres.Start()
	recovered := time.Now()
	cost := longOutageCost{limit: limit}
	o.trickle(func() bool {
		caughtUp := o.count("end "+o.latest) > 0 // so the producer holds no job back
		state := o.server.State(o.T, o.app.queue)
		cost.dead = state.Dead - o.deadLetters("declined")
		cost.waiting = state.Ready + state.Reserved + state.Delayed
		return (caughtUp && cost.waiting == 0) || time.Since(recovered) >= limit
	})

	cost.restarts = o.boots - len(o.workers)
	cost.declinedRuns = o.count("start declined")
	maps.DeleteFunc(o.sent, func(name string, _ time.Time) bool { return strings.HasPrefix(name, "declined") })
	cost.addEvents(o.events(), o.sent, recovered)
	return cost
}

// deadLetters counts those whose line in a listing contains text.
func (o *longOutage) deadLetters(text string) (n int) {
	for line := range strings.Lines(o.server.MustRun(o.T, "peek", o.app.queue, "-state", "dead", "-n", "100", "-json")) {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

// longOutageCost is the result of a run.
type longOutageCost struct {
	dead, lost, waiting int // of the jobs that have not succeeded; lost are those that have left the server
	repeats, mostRuns   int
	declinedRuns        int           // of the jobs that fail for their own reason, which the other fields leave out
	late, groupLate     time.Duration // from the recovery to the last success; limit if a job still waited then
	limit, trickleWait  time.Duration
	inOrder             bool
	restarts            int
}

// addEvents derives the rest of the cost from the jobs' events. dead, waiting and limit must be set.
func (c *longOutageCost) addEvents(events []string, sent map[string]time.Time, recovered time.Time) {
	runs, ended := map[string]int{}, map[string]time.Time{}
	var group []string
	for _, event := range events {
		var what, name string
		var seconds float64
		if _, err := fmt.Sscan(event, &what, &name, &seconds); err != nil {
			continue // the PHP applications note other events too
		}

		switch what {
		case "start":
			runs[name]++
		case "end":
			ended[name] = time.UnixMilli(int64(1000 * seconds))
		}
		if strings.HasPrefix(name, "group") {
			group = append(group, name)
		}
	}
	c.inOrder = slices.IsSorted(group)
	c.lost = max(0, len(sent)-len(ended)-c.dead-c.waiting)

	for name, sentAt := range sent {
		c.repeats += max(0, runs[name]-1)
		c.mostRuns = max(c.mostRuns, runs[name])

		end, succeeded := ended[name]
		if !succeeded && c.waiting > 0 {
			end = recovered.Add(c.limit)
		} else if !succeeded {
			continue
		}

		switch kind, _, _ := strings.Cut(name, "-"); kind {
		case "job":
			c.late = max(c.late, end.Sub(recovered))
		case "group":
			c.groupLate = max(c.groupLate, end.Sub(recovered))
		case "trickle":
			c.trickleWait = max(c.trickleWait, end.Sub(sentAt))
		}
	}
}

// String returns the cells of a table's row.
func (c longOutageCost) String() string {
	lateness := func(late time.Duration) string {
		if late >= c.limit {
			return fmt.Sprintf("more than %.0f s", c.limit.Seconds())
		}
		return fmt.Sprintf("%.1f s", late.Seconds())
	}
	return fmt.Sprintf("%d | %d | %d | %d | %d | %s | %s | %t | %.1f s | %d", c.dead, c.lost, c.waiting, c.repeats,
		c.mostRuns, lateness(c.late), lateness(c.groupLate), c.inOrder, c.trickleWait.Seconds(), c.restarts)
}
