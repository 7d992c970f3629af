//go:build e2e

package system

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/e2e/support/testmode"
	"qserver/storage/datadir"
)

// TestRunbooks produces the condition of each alert, and follows its section of docs/alerts.md until the alert clears.
func TestRunbooks(t *testing.T) {
	t.Parallel()
	for _, section := range regexp.MustCompile(`(?m)^## Qserver(\w+)`).FindAllStringSubmatch(runbooks(t), -1) {
		if drills[section[1]] == nil {
			t.Errorf("Qserver%s has no drill", section[1])
		}
	}
	for name, run := range drills {
		t.Run(name, func(t *testing.T) {
			testmode.NeedFull(t)
			testmode.NeedProgram(t, "promtool")
			t.Parallel()
			d := &drill{t: t, alert: "Qserver" + strings.Fields(name)[0]}
			run(d)
			d.clears()
		})
	}
}

// drills are named after their alert, and then their cause if it has several.
var drills = map[string]func(*drill){
	"Down": func(d *drill) {
		d.production()
		d.put("a")
		d.Kill()
		d.fires()
		d.Start()
		harness.Await(d.t, "the node is ready", func() error {
			_, err := d.run(d.quoted("qserver health"))
			return err
		})
		d.delivers("a")
	},
	"NotWritable": func(d *drill) {
		grow := d.fillDisk()
		d.check("qserver status", "not ready: disk full")
		d.shows("qserver top", `disk full.*/readyz\?for=workers`)
		d.fires()
		d.delivers("a")
		grow()
	},
	"NotWritable without slaves": func(d *drill) {
		d.watch(d.node("-sid", "1", "-min-slaves", "1", "-min-slaves-mode", "refuse"))
		d.check("qserver status", "too few slaves")
		d.shows("qserver top", `/readyz\?for=workers`)
		d.fires()
		d.node("-sid", "2", "-mhost", "127.0.0.1", "-mport", d.HTTPPort())
	},
	"NotWritable without a leader": func(d *drill) {
		d.production()
		leader, other := d.Production.Leader(), d.Production.Followers()[1]
		other.Kill()
		leader.Kill()
		d.check("qserver status", "no leader")
		d.check("qserver cluster", "1 of 3 servers are reachable")
		d.fires()
		leader.Start()
	},
	"NotWritable with full followers": func(d *drill) {
		const size = 64 << 20
		c, resize := newMembers(d.t, calm...), make(map[*member]func(int64))
		for range 3 {
			m := c.add(harness.FreeAddress(d.t), harness.FreeAddress(d.t), harness.FreeAddress(d.t), nil)
			m.Dir, resize[m] = testdisk.Small(d.t, size)
		}
		c.startAll()
		leader, followers := c.leader(), c.followers()
		resize[leader](8 * size)
		d.watch(leader.Process)
		for _, m := range followers {
			d.fill(m.Dir, size)
		}
		producer := harness.MustDial(d.t, d.Addr)
		go func() { // its writes hang if the followers run out of space before the leader refuses them
			for range 40 {
				fmt.Fprintf(producer.Conn, "set NAME 0 0 1000000\r\n%s\r\n", strings.Repeat("a", 1000000))
			}
		}()
		d.check("qserver status", "not ready")
		d.check("qserver cluster", "disk full")
		d.fires()
		producer.Close()
		for _, m := range followers {
			resize[m](8 * size)
		}
	},
	"NoWorker": func(d *drill) {
		d.watch(d.node())
		d.put("a", "b")
		d.delivers("a")
		d.watch(d.Process)
		d.check("qserver queue NAME", `(?s)oldest .*0 working, 0 waiting; a message was last taken at`)
		d.check("qserver workers", `has left.*\n127.*NAME`)
		d.fires()
		d.do(d.quoted("qserver move NAME TO") + " -yes")
		d.shows("qserver peek TO", "\nb\n")
	},
	"NoWorker that waits for the database": func(d *drill) {
		d.production()
		d.put("a")
		d.watch(d.Process)
		const waits = "web-1:42 is waiting for the database"
		const series = `store="database",worker="web-1:42"`
		hint := func() *harness.Conn {
			worker := d.Connect(d.t)
			worker.Do("ms NAME/setname 8 Pwaiting=database\r\nweb-1:42\r\n", "HD")
			return worker
		}

		worker := hint()
		d.check("qserver queue NAME", "NAME  1 waiting for the database\noutage +"+waits)
		d.check("qserver workers", "^"+waits+`\n\n.*\nweb-1:42 \(operator at 127.*the database .* NAME\n$`)
		d.shows("qserver top", "NAME: .*"+waits)
		if scraped := fmt.Sprint(d.scrape()); strings.Count(scraped, series) != 1 {
			d.t.Errorf("want one node to export %s, got %s", series, scraped)
		}
		d.fires()
		worker.Close()
		d.shows("qserver workers", "no workers are connected")

		hint()
		d.Production.Leader().Kill()
		d.shows("qserver workers", "no workers are connected")
		d.delivers("a")
	},
	"Stuck": func(d *drill) {
		d.watch(d.node())
		d.put("a", "b")
		d.send("get NAME/lease=3600")
		d.watch(d.Process)
		d.check("qserver queue NAME", `held by.*\n +1 +127`)
		d.check("qserver peek NAME -state all", `state +reserved`)
		d.fires()
		d.fix("qserver pause NAME")
		d.clears()
		d.do("qserver redrive NAME -state reserved -id 1")
		d.fix("qserver resume NAME")
		d.delivers("a", "b")
	},
	"Stuck with a polling worker that returns every job": func(d *drill) {
		d.watch(d.node())
		d.put("a")
		d.send("get NAME", "delete NAME/requeue")
		d.fires()
		d.delivers("a")
	},
	"Stuck behind a group": func(d *drill) {
		d.holdGroup()
		worker := harness.MustDial(d.t, d.Addr)
		fmt.Fprint(worker, "get NAME/t=3600000\r\n")
		d.watch(d.Process)
		d.check("qserver queue NAME", "(?s)1 waiting.*held by 1 until")
		d.check("qserver peek NAME -state all", `(?s)boom.*1 time`)
		d.fires()
		worker.Close()
		d.shows("qserver queue NAME", "0 waiting")
		d.fix("qserver retries NAME -now")
		d.delivers("a", "b")
	},
	"Stuck behind a group with polling workers": func(d *drill) {
		d.holdGroup()
		d.watch(d.Process)
		d.send("get NAME")
		d.fires()
		(&drill{Process: d.Process, t: d.t, alert: "QserverNoWorker"}).clears()
		d.fix("qserver retries NAME -now")
		d.delivers("a", "b")
	},
	"GroupsHeld": func(d *drill) {
		d.holdGroup()
		d.put("other")
		d.delivers("other")
		d.check("qserver queue NAME", "held by 1 until")
		d.check("qserver retries NAME", "boom")
		d.fires()
		d.values = []string{"GROUP", "g"}
		d.fix("qserver retries NAME -group GROUP -now")
		d.delivers("a", "b")
	},
	"Failing": func(d *drill) {
		d.watch(d.node())
		d.put("handled", "a", "a", "a", "a", "a", "a")
		d.send("get NAME", "set NAME/fail/ack 0 0 4", "oops")
		d.send(slices.Repeat([]string{"get NAME", "set NAME/fail/delay=3600 0 0 4", "boom"}, 6)...)
		d.check("qserver top", "NAME: jobs are failing with boom")
		d.check("qserver retries NAME", "boom")
		d.check("qserver failures NAME", "oops")
		d.fires()
		d.fix("qserver set NAME retry_position=back")
		d.fix("qserver retries NAME -now")
		d.delivers("a", "a", "a", "a", "a", "a")
	},
	"ClassFailing": func(d *drill) {
		const job = `{"job_class":"ChargeCard","job_id":"1","arguments":[]}`
		d.production()
		for range 5 {
			d.put("a", "a", "a", "a", "a", "a", job)
			d.send(slices.Repeat([]string{"get NAME", "delete NAME"}, 6)...)
			d.send("get NAME", "set NAME/fail/delay=3600 0 0 4", "boom")
		}
		d.check("qserver classes NAME", "ChargeCard")
		d.shows("qserver top", "ChargeCard")
		d.fires()
		d.values = []string{"CLASS", "ChargeCard"}
		d.fix("qserver retries NAME -class CLASS -now")
		d.delivers(job, job, job, job, job)
	},
	"CallbacksWaiting": func(d *drill) {
		d.watch(d.node())
		d.do("qserver pause NAME -what enqueue")
		d.send("add NAME/callback=b 0 0 1", "a", "delete NAME/callback=b/close")
		d.check("qserver top", "NAME: callbacks of batches are waiting: 1; .* paused or full")
		d.fires()
		d.fix("qserver resume NAME")
		d.delivers("a")
	},
	"EnqueuesRefused": func(d *drill) {
		d.watch(d.node())
		d.do("qserver set NAME max_items=1")
		d.send("set NAME 0 0 1", "a", "set NAME 0 0 1", "b")
		d.check("qserver top", "NAME: 1 enqueue refused")
		d.fires()
		d.do("qserver set NAME max_items=2")
		d.put("b")
		d.delivers("a", "b")
	},
	"Expiring": func(d *drill) {
		d.watch(d.node())
		d.send("set NAME 0 1 1", "a")
		d.check("qserver top", "NAME: messages expired")
		d.fires()
		d.shows("qserver dead NAME", "expired")
	},
	"UnsafeAcks": func(d *drill) {
		d.watch(d.node())
		d.put("a", "b", "c")

		// Three threads share a connection, and one of them fails its job.
		worker := harness.MustDial(d.t, d.Addr)
		for _, job := range []string{"a", "b", "c"} {
			worker.WantTaken("NAME", job)
		}
		for range 2 { // an idle thread polls meanwhile
			worker.Do("get NAME\r\n", "END")
			worker.Do("delete NAME\r\n", "DELETED")
		}
		worker.WantSoon("NAME", "a")

		d.check("qserver top", "NAME: .*"+worker.LocalAddr().String())
		d.fires()
	},
	"QueueStopped": func(d *drill) {
		d.watch(d.node())
		jobs := slices.Repeat([]string{strings.Repeat("x", 1000)}, 300)
		jobs[150] = fragileJob
		d.put(jobs...)
		heal := d.restartWithBadPage(fragileJob)
		d.send("get NAME")
		d.check("qserver status", `ready\nwarning +queue "NAME" is stopped.*qserver repair`)
		d.fires()
		d.do("qserver put other healthy")
		d.shows("qserver take other", "healthy")
		heal()
		d.delivers(jobs...)
	},
	"Damaged": func(d *drill) {
		d.watch(d.node())
		d.put(fragileJob, "intact")
		d.corrupt()
		d.shows("qserver take NAME -keep -lease 1s", "intact")
		d.fires()
		d.Stop()
		d.values = []string{"DIR", d.Dir}
		d.shows("qserver check DIR", "NAME")
		d.do("qserver repair DIR")
		d.Start()
		d.delivers("intact")
	},
	"Damaged master": func(d *drill) {
		slave := d.pair()
		d.put(fragileJob, "intact")
		d.replicated(slave)
		d.corrupt()
		d.shows("qserver take NAME", "intact")
		d.fires()
		d.shows("qserver status", `slave +2.*following`)
		d.values = []string{"SLAVE:1978", slave.HTTP}
		d.fix("qserver follow SLAVE:1978")
		d.Stop()
		d.watch(d.node("-sid", "1", "-mhost", "127.0.0.1", "-mport", slave.HTTPPort()))
		d.shows("qserver peek NAME", fragileJob)
	},
	"Damaged cluster node": func(d *drill) {
		c := startMembers(d.t)
		d.watch(c.list[0].Process)
		d.shows("qserver put NAME "+fragileJob, "enqueued")
		c.whole()
		d.Stop()
		if err := os.Truncate(filepath.Join(d.Dir, "tree"), 100); err != nil {
			d.t.Fatal(err)
		}
		d.Start()
		d.check("qserver cluster", "keeps unusable data in")
		d.fires()
		d.shows("qserver peek NAME", fragileJob)
		d.Stop()
		d.Start()
	},
	"OldMessages": func(d *drill) {
		d.watch(d.node())
		d.put("poison")
		fail := []string{"get NAME", "set NAME/fail/delay=0 0 0 4", "boom"}
		d.send(slices.Repeat(fail, 5)...)
		d.check("qserver queue NAME", "100% of recent attempts")
		d.fires()
		d.fix("qserver set NAME max_deliveries=5")
		d.send(fail...)
		d.shows("qserver dead NAME -messages", "poison")
	},
	"DeadLetters": func(d *drill) {
		d.production()
		d.put("a")
		d.send("get NAME", "set NAME/fail/bury 0 0 4", "boom")
		d.check("qserver dead NAME", "boom")
		d.fires()
		d.fix("qserver redrive NAME")
		d.delivers("a")
	},
	"Paused": func(d *drill) {
		d.watch(d.node())
		d.put("a")
		d.do("qserver pause NAME -reason deploy")
		d.check("qserver queue NAME", `(?s)deploy.*until it is resumed`)
		d.fires()
		d.fix("qserver resume NAME")
		d.delivers("a")
	},
	"Paused by a pattern": func(d *drill) {
		d.watch(d.node())
		d.put("a")
		d.do("qserver pause NA*")
		d.check("qserver queue NAME", `NA\*`)
		d.fires()
		d.values = []string{"'PATTERN'", "NA*"}
		d.fix("qserver resume 'PATTERN'")
		d.delivers("a")
	},
	"DiskFull": func(d *drill) {
		grow := d.fillDisk()
		d.check("qserver queues", `NAME +1`)
		d.fires()
		grow()
		d.delivers("a")
	},
	"DiskSlow": func(d *drill) {
		slave := d.pair()
		d.restartOnSlowDisk()
		stop := d.produce()
		d.check("qserver status", `, ready\nwarning +the disk of this server is slow: an fsync takes about \d+ ms`)
		d.shows("qserver top", "the disk of this server is slow")
		d.fires()
		d.do("qserver health")
		stop()

		d.replicated(slave)
		d.values = []string{"SLAVE:1978", slave.HTTP}
		d.fix("qserver follow SLAVE:1978")
		d.watch(slave)
	},
	"DiskSlow on a follower": func(d *drill) {
		d.production()
		d.restartOnSlowDisk()
		d.Production.Leader()
		stop := d.produce()
		warning := "the disk of " + d.Production.Peer(d.Process) + " is slow"
		d.check("qserver cluster", "WARNING: "+warning)
		d.shows("qserver cluster -json", `"slow_sync_ms".*"healthy":true`)
		d.shows("qserver top", warning)
		d.fires()
		stop()

		d.Kill()
		d.Start()
	},
	"LeaderChanges": func(d *drill) {
		d.watch(harness.StartProduction(d.t, "-cluster-timeout", "1s").Follower())
		for range 3 {
			leader := d.Production.Leader()
			leader.Kill()
			d.Production.Leader()
			leader.Start()
			d.shows("qserver cluster -json", `"healthy":true`)
		}

		const warning = `the leader has changed unexpectedly \d+ times in 30 minutes`
		d.check("qserver cluster", "WARNING: "+warning+"\n.*set -cluster-timeout to 2s or more")
		d.shows("qserver status", "warning +"+warning)
		d.shows("qserver top", warning)
		for _, command := range []string{"qserver cluster", "qserver status", "qserver health"} {
			harness.Await(d.t, command+" succeeds", func() error { // a node may be catching up
				_, err := d.run(command)
				return err
			})
		}
		d.fires()
	},
	"PairBroken": func(d *drill) {
		slave := d.pair()
		d.Stop()
		d.Args = append(d.Args, "-mhost", slave.HTTP)
		d.Start()
		d.check("qserver status", "warning +there is no master")
		d.fires()
		d.do(d.quoted("qserver promote -force"))
	},
	"ReplicaGone": func(d *drill) {
		slave := d.pair()
		slave.Kill()
		d.put("a")
		d.check("qserver status", `slave +2.*gone`)
		d.fires()
		slave.Start()
		d.replicated(slave)
	},
	"ReplicaGone for good": func(d *drill) {
		d.pair().Kill()
		d.put("a")
		d.Stop()
		d.Start()
		d.fires()
		d.Stop()
		if err := os.Truncate(filepath.Join(d.Dir, d.quoted("slaves")), 0); err != nil {
			d.t.Fatal(err)
		}
		d.Start()
		d.delivers("a")
	},
	"ReplicaGone with an empty master": func(d *drill) {
		slave := d.pair()
		master := d.Process
		d.put("a")
		d.replicated(slave)
		master.Kill()
		master.Dir = d.t.TempDir()
		master.Start()
		d.watch(slave)
		d.check("qserver status", `master .*refused`)
		d.fires()
		master.Stop()
		d.do("qserver promote -force")
		d.delivers("a")
	},
	"ReplicaGone with a master that cannot create a snapshot": func(d *drill) {
		slave := d.pair()
		d.put("a")
		slave.Kill()
		outgoing := datadir.OutgoingPath(d.Dir)
		noError(d.t, os.RemoveAll(outgoing))
		noError(d.t, os.WriteFile(outgoing, nil, 0o600))
		slave.Dir = d.t.TempDir()
		slave.Launch()
		d.check("qserver status", "the master cannot create a snapshot")
		d.shows("qserver top -json", "check the free space, disk and log of the leader or master")
		d.fires()
		noError(d.t, os.Remove(outgoing))
	},
	"ReplicaGone is silent after a switchover": func(d *drill) {
		d.do("qserver follow " + d.pair().HTTP)
	},
	"ReplicaBehind": func(d *drill) {
		d.lag(10001)
	},
	"ReplicaDelayed": func(d *drill) {
		d.lag(1)
	},
	"ClockOffset": func(d *drill) {
		slave := d.pair()
		restart := func(program string) {
			slave.Stop()
			slave.Program = []string{program}
			slave.Start()
		}
		restart(harness.BinaryTwoHoursAhead(d.t))
		d.check("qserver status", `the clock of slave 2 is 2h0m0s ahead of its master`)
		d.fires()
		restart(harness.Binary(d.t))
		harness.Eventually(d.t, "the offset is 0", func() bool {
			offset, measured := d.scrape()[`qserver_clock_offset_seconds{job="qserver",server="2"}`]
			return measured && offset == 0
		})
	},
	"ReloadFailed": func(d *drill) {
		d.production()
		users := filepath.Join(d.Dir, "../../../etc/qserver/users")
		noError(d.t, os.Rename(users, users+".moved"))
		d.Signal(syscall.SIGHUP)
		d.check("qserver top", "reload of "+d.Production.Peer(d.Process)+" failed.*users: no such file")
		d.fires()
		noError(d.t, os.Rename(users+".moved", users))
		d.Signal(syscall.SIGHUP)
		d.shows("qserver top -json", `"problems":\[\]`)
	},
	"NodeDiffers": func(d *drill) {
		d.production()
		users := filepath.Join(d.Dir, "../../../etc/qserver/users")
		shared, err := os.ReadFile(users)
		noError(d.t, err)
		d.PipeTo(d.t, "another password", "passwd", users, "app")
		d.Signal(syscall.SIGHUP)
		d.check("qserver cluster", "differs from the leader .*:\n  a password or token differs")
		d.fires()
		noError(d.t, os.WriteFile(users, shared, 0o600))
		d.Signal(syscall.SIGHUP)
	},
	"BackupsStopped": func(d *drill) {
		d.production()
		d.values = []string{"FILE", filepath.Join(d.t.TempDir(), "backup")}
		d.idle = 26 * time.Hour
		d.clears() // there has been no backup yet
		d.do("qserver backup FILE")
		d.fires()
		d.fix("qserver backup FILE")
		d.idle = 0
	},
	"OutboxStuck": func(d *drill) {
		testmode.NeedProgram(d.t, "python3")
		d.watch(d.node())
		file := filepath.Join(d.t.TempDir(), "shop.db")
		sql := func(statements string) {
			const program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=60).executescript(sys.argv[2])"
			if out, err := harness.BoundedCommand(d.t, "python3", "-c", program, file, statements).CombinedOutput(); err != nil {
				d.t.Fatalf("%s: %v\n%s", statements, err, out)
			}
		}
		sql(`CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT 'd', queue, body, options, error DEFAULT '', created_at)`)
		d.startRelay(file)
		sql("INSERT INTO qserver_outbox (queue, body, options, created_at) VALUES ('NAME', 'a', 'bad', datetime('now', '-2 minutes'))")
		d.check("qserver health -admin RELAY", "a row is over a minute old")
		d.fires()
		sql("UPDATE qserver_outbox SET options = NULL, error = ''")
		d.clears()
		d.delivers("a")

		d.relay.Kill()
		d.check("qserver health -admin RELAY", "refused")
		d.fires()
		d.startRelay(file)
	},
	"CertificateExpiring": func(d *drill) {
		file := filepath.Join(d.t.TempDir(), "ca.pem")
		d.writeCA(file, 13)
		d.watch(d.node("-admin-ca", file))
		d.check("qserver status", `ca\.pem.*drill-ca|drill-ca.*ca\.pem`)
		d.fires()
		d.writeCA(file, 15)
		d.Signal(syscall.SIGHUP)
	},
}

// startRelay relays from an SQLite file to the watched server, and waits until the relay listens.
func (d *drill) startRelay(file string) {
	address := harness.FreeAddress(d.t)
	d.relay = harness.Spawn(d.t, exec.Command(harness.Binary(d.t), "relay", "-database", "sqlite3:"+file, "-url", d.Addr, "-metrics", address))
	d.relay.HTTP, d.values = address, []string{"RELAY", address}
	d.shows("qserver health -admin RELAY", "^ready")
}

// lag slows a slave down until it lacks about so many jobs, and then restarts it at full speed.
func (d *drill) lag(jobs int) {
	slave := d.pair("-riv", "60000")
	d.put("first")
	harness.Await(d.t, "the alert fires", func() error { // the slave pauses only after its first batch, which can have any size
		d.put(slices.Repeat([]string{"a"}, jobs)...)
		if out, _ := d.run(d.quoted("qserver status")); !regexp.MustCompile(`slave +2.*following.*lag [1-9]`).MatchString(out) {
			return fmt.Errorf("qserver status printed:\n%s", out)
		}
		return d.evaluate(d.before, d.scrape(), "70m", 1)
	})
	slave.Kill()
	slave.Args = slave.Args[2:]
	slave.Start()
	d.replicated(slave)
}

// restartOnSlowDisk adds 100 ms to each fsync of the watched server, until its next start.
func (d *drill) restartOnSlowDisk() {
	testmode.NeedProgram(d.t, "strace")
	strace := []string{"strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", os.DevNull,
		"-e", "trace=fdatasync,fsync,sigaltstack", "-e", "inject=fdatasync,fsync:delay_exit=100000"}
	if out, err := exec.Command(strace[0], append(strace[1:], "true")...).CombinedOutput(); err != nil {
		testmode.Missing(d.t, "strace may not trace here (in a container: --cap-add SYS_PTRACE): %v %s", err, out)
	}

	program := d.Program
	d.Stop()
	d.Program = slices.Concat(strace, program)
	d.Start()
	d.Program = program
}

// produce enqueues a few jobs per second until stop is called.
func (d *drill) produce() (stop func()) {
	producer := d.Connect(d.t)
	go func() {
		for range time.Tick(300 * time.Millisecond) {
			if _, err := fmt.Fprint(producer.Conn, "set NAME 0 0 1\r\na\r\n"); err != nil {
				return
			}
		}
	}()
	return func() { producer.Close() }
}

// fillDisk watches a server that has one job, and lets another program fill its disk. It returns what adds space.
func (d *drill) fillDisk() (grow func()) {
	const size = 16 << 20
	disk, resize := testdisk.Small(d.t, size)
	p := harness.NewNode(d.t, filepath.Join(disk, "data"), harness.AnyPort)
	p.Start()
	d.watch(p)
	d.put("a")
	d.fill(disk, size)
	return func() { resize(4 * size) }
}

func (d *drill) fill(disk string, size int) {
	if os.WriteFile(filepath.Join(disk, "other"), make([]byte, size), 0o600) == nil {
		d.t.Fatal("the disk is not full")
	}
}

// writeCA writes a certificate that expires in so many days.
func (d *drill) writeCA(file string, days int) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	ca := &x509.Certificate{Subject: pkix.Name{CommonName: "drill-ca"}, NotAfter: time.Now().AddDate(0, 0, days), IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	if err == nil {
		err = os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600)
	}
	if err != nil {
		d.t.Fatal(err)
	}
}

const fragileJob = "this-job-gets-corrupted"

// corrupt restarts the server with other bytes in the place of fragileJob.
func (d *drill) corrupt() {
	d.Stop()
	path := filepath.Join(d.Dir, "tree")
	tree, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, bytes.ReplaceAll(tree, []byte(fragileJob), bytes.ToUpper([]byte(fragileJob))), 0o600)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	d.Start()
}
