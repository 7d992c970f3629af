package memcache_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"qserver/e2e/support/bystanders"
	"qserver/storage/settings"
)

func TestBystandersOfSuspects(t *testing.T) {
	for _, row := range bystanders.Table() {
		t.Run(row.String(), func(t *testing.T) {
			bubble(t, nil, func(t *testing.T, s *server) {
				limit := func(v *settings.Values) error { return v.Parse("max_deliveries", bystanders.MaxDeliveries) }
				if err := s.store.ChangeSettings(settings.ParseScope(bystanders.Queue), limit); err != nil {
					t.Fatal(err)
				}

				if err := row.Play(t, s.connect); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestSuspectsAreDeliveredSingly(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		err := s.store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "1") })
		if err != nil {
			t.Fatal(err)
		}
		value := func(key, body string) string { return "VALUE " + key + " 0 1\r\n" + body + "\r\n" }
		crashing, c := s.dial(), s.dial()
		const concurrentBatch = "q/batch=10/concurrent" // its missing acks do not hold back those of c
		var batch strings.Builder
		for _, body := range []string{"1", "2", "3", "P"} {
			c.do("set q 0 0 1\r\n"+body+"\r\n", "STORED\r\n")
			batch.WriteString(value(concurrentBatch, body))
		}
		crashing.do("get "+concurrentBatch+"\r\n", batch.String()+"END\r\n")
		c.send("get q/batch=10/t=5000\r\n")
		c.wantNothing()
		crashing.close()
		c.want(value("q/batch=10/t=5000", "1") + "END\r\n")
		c.do("delete q\r\nset r 0 0 1\r\nx\r\n", "DELETED\r\nSTORED\r\n")
		c.do("get q/n=a q/n=b r\r\ndelete q\r\n", value("q/n=a", "2")+"END\r\nDELETED\r\n")
		c.do("mg q v h\r\nmg q v\r\nmg r v\r\nmd q\r\n", "VA 1 h1\r\n3\r\nEN\r\nEN\r\nHD\r\n")
		c.do("get q/batch=10\r\n", value("q/batch=10", "P")+"END\r\n")
		c.close()
		sleep(1)
		if got := s.queue("q"); got.Dead != 1 || got.TotalAcked != 3 {
			t.Errorf("got %+v, want three acks and one dead letter", got)
		}
	})
}

func TestConcurrentOption(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		err := s.store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "2") })
		if err != nil {
			t.Fatal(err)
		}
		crashing, c := s.dial(), s.dial()
		for _, body := range []string{"1", "2", "3"} {
			c.do("set q 0 0 1\r\n"+body+"\r\n", "STORED\r\n")
		}
		crashing.do("mg q v\r\nmg q v\r\n", "VA 1\r\n1\r\nVA 1\r\n2\r\n")
		crashing.close()
		sleep(1)
		c.do("get q/peek/concurrent\r\n", "CLIENT_ERROR unknown queue option (see -key-options): peek cannot be combined with concurrent\r\n")
		c.do("mg r v h c Lor=q,concurrent\r\n"+strings.Repeat("mg r v h Lor=q,concurrent\r\n", 2), "VA 1 h1 c")
		receipt := c.line()
		c.want("1\r\nVA 1 h0\r\n3\r\nEN\r\n")
		c.do("md q C"+receipt+"\r\nget q/concurrent\r\n", "HD\r\nVALUE q/concurrent 0 1\r\n2\r\nEND\r\n")
	})
}

// A worker declares itself only once it holds a job, as Symfony's does when a batch is pending.
func TestLateProcessFlagMakesAWorkerConcurrent(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		err := s.store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "1") })
		if err != nil {
			t.Fatal(err)
		}
		const job, get = "VA 1\r\nx\r\n", "mg q v T1 Lor=other Pprocess=a\r\n"
		c := s.dial()
		c.do("ms q 1\r\nx\r\n"+strings.Repeat("ms other 1\r\nx\r\n", 2), "HD\r\nHD\r\nHD\r\n")
		c.do("mg q v T1\r\n"+get+"md other\r\n"+get, job+job+"HD\r\n"+job)
		sleep(2)
		if got := s.store.Stats().Dead; got != 0 {
			t.Errorf("%d jobs of the frozen worker are dead, want none", got)
		}
	})
}

func TestSlotsCountAsWorkers(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		want := func(when string, busy, idle int64) {
			t.Helper()
			synctest.Wait()
			q, all := s.queue("q"), s.store.Stats()
			var listedBusy, listedIdle int64
			workers, _ := s.store.Workers()
			for _, w := range workers {
				listedBusy, listedIdle = listedBusy+w.HeldCount, listedIdle+w.FreeSlots
			}
			got := [...]int64{q.Working, all.Working, listedBusy, q.Waiters, all.Waiters, listedIdle}
			if got != [...]int64{busy, busy, busy, idle, idle, idle} {
				t.Errorf("%s: the queue, the server and the list count %v, want %d busy and %d idle", when, got, busy, idle)
			}
		}
		const get, waitingGet = "mg q v T60 Lslots=10 Pprocess=a\r\n", "mg q v T60 Lt=5000,slots=10 Pprocess=a\r\n"
		producer, acks, waits := s.dial(), s.dial(), s.dial()
		producer.do(strings.Repeat("ms q 1\r\nx\r\n", 3), "HD\r\nHD\r\nHD\r\n")
		acks.do(strings.Replace(get, " v ", " v c ", 1)+get+get, "VA 1 c")
		receipt := acks.line()
		acks.want("x\r\n" + strings.Repeat("VA 1\r\nx\r\n", 2))
		waits.send(waitingGet)
		want("while a get waits", 3, 7)
		acks.do("md q C"+receipt+"\r\n", "HD\r\n")
		want("after an ack", 2, 8)
		producer.do("ms q 1\r\ny\r\n", "HD\r\n")
		waits.want("VA 1\r\ny\r\n")
		want("between two gets", 3, 7)
		sleep(2)
		want("once the worker has frozen", 3, 0)

		acks.close()
		waits.send(waitingGet)
		synctest.Wait()
		if q := s.queue("q"); q.Working != 3 || q.Waiters != 7 {
			t.Errorf("%d workers are busy and %d idle, want the jobs of the closed connection to keep 3 of 10 busy", q.Working, q.Waiters)
		}
		waits.close()
		synctest.Wait()
		if q := s.queue("q"); q.Working != 3 || q.Waiters != 0 {
			t.Errorf("%d workers are busy and %d idle, want only the three leases of the departed worker", q.Working, q.Waiters)
		}
		sleep(61)
		want("after its leases have expired", 0, 0)
	})
}

func TestSlotsOfTwoWorkersInOneProcess(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		mail, imports := s.dial(), s.dial()
		mail.do("ms mail 1\r\nx\r\nmg mail v Lslots=10 Pprocess=a\r\n", "HD\r\nVA 1\r\nx\r\n")
		imports.do("ms imports 1\r\nx\r\nmg imports v Lslots=3 Pprocess=a\r\n", "HD\r\nVA 1\r\nx\r\n")
		mail.send("mg mail v Lt=5000,slots=10 Pprocess=a\r\n")
		imports.send("mg imports v Lt=5000,slots=3 Pprocess=a\r\n")
		synctest.Wait()
		if got := [...]int64{s.queue("mail").Waiters, s.queue("imports").Waiters}; got != [...]int64{9, 2} {
			t.Errorf("the queues have %v idle workers, want 9 and 2", got)
		}
	})
}

func TestSlotsWithoutAProcess(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("set q 0 0 1\r\nx\r\nget q/slots=4\r\n", "STORED\r\nVALUE q/slots=4 0 1\r\nx\r\nEND\r\n")
		c.do("get q/peek/slots=4\r\n", "CLIENT_ERROR unknown queue option (see -key-options): peek cannot be combined with slots\r\n")
		c.send("get q/t=5000/slots=4\r\n")
		synctest.Wait()
		if q := s.queue("q"); q.Working != 1 || q.Waiters != 3 {
			t.Errorf("%d workers are busy and %d idle, want 1 and 3", q.Working, q.Waiters)
		}
	})
}

func TestProcessFlag(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		err := leader.Store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "1") })
		if err != nil {
			t.Fatal(err)
		}
		for i, token := range []string{"a", "a", "b"} {
			c := []*server{leader, follower}[i%2].dial()
			c.do("ms q 1\r\n"+token+"\r\nmg q v T1 Pprocess="+token+"\r\n", "HD\r\nVA 1\r\n"+token+"\r\n")
			c.close()
		}
		sleep(2)
		for _, want := range []string{"VA 1\r\na\r\n", "VA 1\r\na\r\n", "EN\r\n"} {
			leader.dial().do("mg q v\r\n", want)
		}
	})
}
