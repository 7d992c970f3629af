package server_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

// host is a server that keeps its data directory and its HTTP address across restarts.
type host struct {
	*servertest.Server
	t       *testing.T
	sid     string
	dir     string
	address string
}

func newHost(t *testing.T, sid string) *host {
	return &host{t: t, sid: sid, dir: t.TempDir(), address: harness.FreeAddress(t)}
}

func (h *host) start(flags ...string) *host {
	h.t.Helper()
	h.Server = servertest.Start(h.t, append([]string{"-sid", h.sid, "-data", h.dir, "-admin", h.address}, flags...)...)
	return h
}

// follow starts the host as a slave of the master at address.
func (h *host) follow(address string) *host {
	h.t.Helper()
	awaitFollowing(h.t, h.start("-mhost", address).Server)
	return h
}

// copy returns a host at another address, with a copy of the data of h, which must have stopped.
func (h *host) copy() *host {
	other := newHost(h.t, h.sid)
	must(h.t, os.CopyFS(other.dir, os.DirFS(h.dir)))
	return other
}

func (h *host) enqueue(body string) error { return connect(h.t, h.Server).Set(job(body)) }

func (h *host) promote(force bool) (answer replication.RoleAnswer, err error) {
	uri := fmt.Sprintf("%s?force=%v", replication.PromotePath, force)
	err = askServer(h.t, h.Server, http.MethodPost, uri, &answer)
	return answer, err
}

func (h *host) forcePromotion() {
	h.t.Helper()
	_, err := h.promote(true /* force */)
	must(h.t, err)
}

func (h *host) wantMaster() {
	h.t.Helper()
	if err := h.enqueue("probe"); err != nil {
		h.t.Fatalf("server %s refuses a job: %v, want it to be a master", h.sid, err)
	}
}

func (h *host) wantSlaveOf(master *host) {
	h.t.Helper()
	if err := h.enqueue("probe"); !strings.Contains(fmt.Sprint(err), "read-only: this is a slave of "+master.address) {
		h.t.Fatalf("an enqueue on server %s returns %v, want a refusal that names %s", h.sid, err, master.address)
	}
}

func (h *host) awaitSlaveOf(master *host) {
	h.t.Helper()
	awaitText(h.t, h.Server, replication.StatusPath, `"role":"slave"`)
	h.wantSlaveOf(master)
}

// startPair starts a master and its slave, which both have the job "first".
func startPair(t *testing.T) (master, slave *host) {
	t.Parallel()
	master = newHost(t, "1").start()
	must(t, master.enqueue("first"))
	return master, newHost(t, "2").follow(master.address)
}

// stopSlave stops a slave, and waits until its master has noticed.
func stopSlave(master, slave *host) {
	slave.Stop()
	awaitText(master.t, master.Server, replication.StatusPath, `"gone"`)
}

// startLink forwards connections to target, until cut is called. Its port then refuses them.
func startLink(t *testing.T, target string) (address string, cut func()) {
	listener, err := net.Listen("tcp", harness.FreeAddress(t))
	must(t, err)

	isCut := make(chan struct{})
	var forwarding sync.WaitGroup
	forwarding.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", target)
			if err != nil {
				near.Close()
				continue
			}

			go func() { io.Copy(near, far); near.Close() }()
			go func() { io.Copy(far, near); far.Close() }()
			forwarding.Go(func() { <-isCut; near.Close(); far.Close() })
		}
	})

	cut = sync.OnceFunc(func() {
		listener.Close()
		close(isCut)
		forwarding.Wait()
	})
	t.Cleanup(cut)
	return listener.Addr().String(), cut
}

// hang occupies address with a port that accepts connections and never responds.
func hang(t *testing.T, address string) {
	listener, err := net.Listen("tcp", address)
	must(t, err)
	t.Cleanup(func() { listener.Close() })
}

func TestCleanStopLosesNoConfirmedJob(t *testing.T) {
	master, slave := startPair(t)

	var confirmed atomic.Int64
	var producers sync.WaitGroup
	for range 8 {
		producers.Go(func() {
			for {
				response, err := http.Post("http://"+master.address+"/api/v1/queues/http/messages",
					"application/json", strings.NewReader(`{"body":"x"}`))
				if err != nil {
					return
				}
				io.Copy(io.Discard, response.Body)
				response.Body.Close()
				if response.StatusCode < 300 {
					confirmed.Add(1)
				}
			}
		})
	}
	harness.Eventually(t, "jobs are confirmed", func() bool { return confirmed.Load() > 100 })
	master.Stop()
	producers.Wait()

	answer, err := slave.promote(false /* force */)
	if err != nil || answer.Warning != "" {
		t.Fatalf("promote: got %+v and %v, want no warning or error", answer, err)
	}
	var queue struct{ Ready int64 }
	must(t, askServer(t, slave.Server, http.MethodGet, "/api/v1/queues/http", &queue))
	if queue.Ready < confirmed.Load() {
		t.Errorf("the new master has %d jobs, want the %d that were confirmed", queue.Ready, confirmed.Load())
	}

	master.start().wantSlaveOf(slave)
	awaitFollowing(t, master.Server) // it has no records of its own, so it needs no rejoin
}

func TestFailoverAfterPartition(t *testing.T) {
	t.Parallel()
	master := newHost(t, "1").start()
	link, cut := startLink(t, master.address)
	began := time.Now().Truncate(time.Second)
	slave := newHost(t, "2").follow(link)
	cut()
	must(t, master.enqueue("unreplicated"))
	master.Stop()

	_, err := slave.promote(false /* force */)
	wantFailure(t, err, cli.ExitNotDone, "pass -force")
	lastContact, _ := time.Parse(time.RFC3339, regexp.MustCompile(`\d{4}-\S+T[\d:Z+-]*[\dZ]`).FindString(err.Error()))
	if lastContact.Before(began) || lastContact.After(time.Now()) {
		t.Errorf("got the refusal %q, want it to name a last contact after %v", err, began)
	}

	answer, err := slave.promote(true /* force */)
	if err != nil || !strings.Contains(answer.Warning, "qserver rejoin") {
		t.Fatalf("promote -force: got %+v and %v, want a warning that names rejoin", answer, err)
	}

	// The old master is read-only from its start, and remembers that while the new one is down.
	master.start().wantSlaveOf(slave)
	master.Stop()
	slave.Stop()
	master.start().wantSlaveOf(slave)
	master.Stop()

	// The new master has never accepted it, and so does not miss it. It yields nevertheless.
	slave.start("-mhost", link)
	master.start("-mhost", slave.address).Stop()
	master.start().wantSlaveOf(slave)
	master.Stop()

	runCommand(t, "rejoin", master.dir, slave.address)
	saved, _ := filepath.Glob(filepath.Join(master.dir, "own-records-*"))
	if len(saved) != 1 {
		t.Fatalf("rejoin has saved %q, want one file", saved)
	}
	runCommand(t, "ulog", saved[0], "-put", slave.Addr())
	consume(t, connect(t, slave.Server), "unreplicated")

	master.start().wantSlaveOf(slave)
	awaitFollowing(t, master.Server)
}

func TestRejoinSavesTheNewMaster(t *testing.T) {
	master, slave := startPair(t)
	master.Stop()
	slave.forcePromotion()
	runCommand(t, "rejoin", master.dir, slave.address)

	slave.Stop()
	master.start().wantSlaveOf(slave)
}

func TestCleanStopCountsOnlyWhileThePortIsClosed(t *testing.T) {
	master, slave := startPair(t)
	master.Stop()
	hang(t, master.address) // as a master that has restarted behind a broken network

	_, err := slave.promote(false /* force */)
	wantFailure(t, err, cli.ExitNotDone, "pass -force")
}

func TestPromotionBesideLiveMaster(t *testing.T) {
	master, slave := startPair(t)

	_, err := slave.promote(false /* force */)
	for _, advice := range []string{"qserver follow", "makes its master " + master.address + " read-only", "to detach this server"} {
		wantFailure(t, err, cli.ExitNotDone, advice)
	}
	master.wantMaster()

	slave.forcePromotion()
	master.awaitSlaveOf(slave)
	slave.wantMaster()
}

// A slave that is retired with promote -force turns production read-only, which loses nothing and can be undone.
func TestWrongVerdictLosesNothing(t *testing.T) {
	t.Parallel()
	master := newHost(t, "1").start()
	link, cut := startLink(t, master.address)
	slave := newHost(t, "2").follow(link)
	cut()
	must(t, master.enqueue("only in production"))

	slave.forcePromotion()
	master.awaitSlaveOf(slave)

	slave.Stop()
	master.forcePromotion()
	master.Stop()
	consume(t, connect(t, master.start().Server), "only in production")
}

func TestDetachedSlaveLeavesTheMasterAlone(t *testing.T) {
	master, slave := startPair(t)
	stopSlave(master, slave)

	slave.sid = "3"
	slave.address = harness.FreeAddress(t)
	slave.start().wantMaster()
	master.Stop()
	master.start().wantMaster()
}

// Kyoto Tycoon's failover is a restart without -mhost.
func TestSlaveRestartsWithoutMhost(t *testing.T) {
	t.Parallel()
	t.Run("its master runs, and then stops", func(t *testing.T) {
		master, slave := startPair(t)
		stopSlave(master, slave)
		slave.start().wantSlaveOf(master)
		awaitFollowing(t, slave.Server)
		master.wantMaster()

		master.Stop()
		slave.Stop()
		slave.start().wantMaster()
		master.start().wantSlaveOf(slave)
	})
	t.Run("its master hangs", func(t *testing.T) {
		master, slave := startPair(t)
		slave.Stop()
		master.Stop()
		hang(t, master.address)
		consume(t, connect(t, slave.start().Server), "first")
	})
	t.Run("one of several addresses answers", func(t *testing.T) {
		t.Parallel()
		master := newHost(t, "1").start()
		slave := newHost(t, "2").follow(master.address + "," + harness.FreeAddress(t))
		stopSlave(master, slave)
		slave.start().wantSlaveOf(master)
	})
}

func TestMasterStartsWithoutItsSlave(t *testing.T) {
	t.Parallel()
	for name, atSlavesAddress := range map[string]func(slave *host){
		"nothing":        func(*host) {},
		"silence":        func(slave *host) { hang(slave.t, slave.address) },
		"another master": func(slave *host) { slave.dir = slave.t.TempDir(); slave.start() },
	} {
		t.Run(name, func(t *testing.T) {
			master, slave := startPair(t)
			master.Stop()
			slave.Stop()

			atSlavesAddress(slave)
			master.start().wantMaster()
		})
	}
}

func TestPromotedSlaveOfAnotherHostIsNoSuccessor(t *testing.T) {
	master, slave := startPair(t)
	stopSlave(master, slave)
	must(t, master.enqueue("after the slave has left"))

	// A newer copy of the same history, as from a backup, takes the slave's address.
	other := newHost(t, "3").follow(master.address)
	other.Stop()
	other.sid = "4"
	other.address = slave.address
	other.start().wantMaster()

	master.Stop()
	master.start().wantMaster()
}

func TestPairSurvivesRestartsAndCopies(t *testing.T) {
	master, slave := startPair(t)
	slave.Stop()
	master.Stop()
	masterCopy := master.copy()
	slaveCopy := slave.copy()

	slave.start("-mhost", master.address)
	master.start().wantMaster()
	awaitFollowing(t, slave.Server)

	masterCopy.start().wantMaster()
	slaveCopy.start().wantMaster()
	stopSlave(master, slave)
	master.Stop()
	master.start().wantMaster()
	slave.follow(master.address).wantSlaveOf(master)
}

func TestSwitchoversDemoteNoMaster(t *testing.T) {
	first, second := startPair(t)
	flags := map[*host][]string{second: {"-mhost", first.address}}

	master, slave := first, second
	for range 3 {
		must(t, switchOver(t, master.Server, slave.Server))
		master, slave = slave, master
		awaitFollowing(t, slave.Server)

		master.Stop()
		master.start(flags[master]...).wantMaster()
		awaitFollowing(t, slave.Server)
		slave.wantSlaveOf(master)
	}
}

// startTLSPair starts a pair whose certificate covers only the name localhost. masterTrusts gives the master -admin-ca.
func startTLSPair(t *testing.T, masterTrusts bool) (master, slave *host, ca string) {
	t.Parallel()
	dir := t.TempDir()
	issuer := harness.NewAuthority(t, dir, "ca")
	cert, key := issuer.IssueForNames(t, dir, "server", "localhost")
	flags := []string{"-tls-cert", cert, "-tls-key", key, "-tls-ports", "admin"}
	trusting := slices.Concat(flags, []string{"-admin-ca", issuer.File})
	if masterTrusts {
		flags = trusting
	}

	master = newHost(t, "1").start(flags...)
	master.address = "localhost:" + harness.PortOf(master.address)
	slave = newHost(t, "2").start(append(trusting, "-mhost", master.address)...)
	slave.address = "localhost:" + harness.PortOf(slave.address)
	slave.awaitOverTLS(issuer.File, replication.StatusPath, `"following"`)
	return master, slave, issuer.File
}

// awaitOverTLS waits until the response to a GET contains want.
func (h *host) awaitOverTLS(ca, path, want string) {
	h.t.Helper()
	authorities, err := remote.OpenAuthorities(ca)
	must(h.t, err)

	client := replication.Client{Address: h.address, TLS: authorities.Config()}
	harness.Eventually(h.t, path+" says "+want, func() bool {
		_, body, err := client.Ask(h.t.Context(), http.MethodGet, path, nil, 1<<20)
		return err == nil && bytes.Contains(body, []byte(want))
	})
}

func TestMasterAsksSlaveByCertificateName(t *testing.T) {
	master, slave, ca := startTLSPair(t, true /* masterTrusts */)
	runCommand(t, "promote", "-force", "-admin", slave.address, "-admin-ca", ca)

	master.awaitOverTLS(ca, replication.StatusPath, `"role":"slave"`)
	master.wantSlaveOf(slave)
}

func TestMasterReportsSlaveThatItCannotAsk(t *testing.T) {
	master, _, ca := startTLSPair(t, false /* masterTrusts */)
	master.awaitOverTLS(ca, "/api/v1/summary", "would not notice a promotion of slave 2")
	master.awaitOverTLS(ca, "/api/v1/summary", `"cause":"faulty"`) // or the dashboard calls it disconnected
}

// enqueueOverHTTP returns the ID of a new job.
func (h *host) enqueueOverHTTP() uint64 {
	h.t.Helper()
	response, err := http.Post("http://"+h.address+"/api/v1/queues/http/messages",
		"application/json", strings.NewReader(`{"body":"x"}`))
	must(h.t, err)
	defer response.Body.Close()

	var stored struct{ IDs []uint64 }
	must(h.t, json.NewDecoder(response.Body).Decode(&stored))
	return stored.IDs[0]
}

func TestOnlyAFailoverSkipsIDs(t *testing.T) {
	master, slave := startPair(t)
	last := master.enqueueOverHTTP()

	must(t, switchOver(t, master.Server, slave.Server))
	if got := slave.enqueueOverHTTP(); got != last+1 {
		t.Errorf("got the ID %d after a switchover, want %d", got, last+1)
	}

	awaitFollowing(t, master.Server)
	master.forcePromotion()
	if got := master.enqueueOverHTTP(); got < last+60_000_000 {
		t.Errorf("got the ID %d after a forced promotion, want one far beyond %d", got, last)
	}
}

func TestMasterThatStoppedWithLeasesNeedsNoRejoin(t *testing.T) {
	master, slave := startPair(t)
	_, err := connect(t, master.Server).Get("jobs/lease=600")
	must(t, err)
	master.Stop()
	_, err = slave.promote(false /* force */)
	must(t, err)

	master.start().wantSlaveOf(slave)
	awaitFollowing(t, master.Server)
}
