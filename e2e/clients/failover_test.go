//go:build e2e

package clients

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/e2e/support/harness"
)

// dalliProducer connects, waits for a line of input and enqueues one job. After a timeout, Dalli sends it again.
const dalliProducer = `require "dalli"
Dalli.logger.level = Logger::FATAL
client = Dalli::Client.new(ARGV[0])
client.version
$stdout.syswrite("connected\n")
$stdin.gets
puts((client.set("dalli", "job", 0, raw: true) rescue false) ? "confirmed" : "failed")`

// TestFailoverWithDefaultTimeouts kills the leader of a cluster with the default timing, whose election outlasts the
// default timeouts of gomemcache and Dalli. What they send through a follower and then give up on must have no effect.
func TestFailoverWithDefaultTimeouts(t *testing.T) {
	t.Parallel()
	ruby := harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", `require "dalli"`, "ruby")
	cluster := harness.NewCluster(t, 3)
	var nodes []*harness.Process
	for _, peer := range cluster.Peers {
		node := &harness.Process{T: t, Program: []string{harness.Binary(t)}, Dir: t.TempDir(), Addr: harness.AnyPort,
			Args: cluster.Flags(peer)}
		node.Start()
		nodes = append(nodes, node)
	}
	leader := harness.AwaitLeader(t, nodes...)
	for _, queue := range []string{"get", "take"} {
		change(t, leader, "/api/v1/queues/"+queue+"/settings", `{"max_deliveries": 1}`)
		leader.Connect(t).Do("set "+queue+" 0 0 1\r\nx\r\n", "STORED")
	}
	followers := slices.DeleteFunc(nodes, func(p *harness.Process) bool { return p == leader })
	follower := followers[0]

	dalli := harness.BoundedCommand(t, ruby, "-e", dalliProducer, follower.Addr)
	stdin, inErr := dalli.StdinPipe()
	stdout, outErr := dalli.StdoutPipe()
	if err := errors.Join(inErr, outErr, dalli.Start()); err != nil {
		t.Fatal(err)
	}
	defer dalli.Wait()
	lines := bufio.NewScanner(stdout)
	lines.Scan()

	leader.Kill()
	io.WriteString(stdin, "\n")
	var impatient sync.WaitGroup
	impatient.Go(func() {
		if item, err := memcache.New(follower.Addr).Get("get/t=400"); err == nil {
			t.Errorf("gomemcache got %q, want a timeout", item.Value)
		}
	})
	for _, request := range [][2]string{{"take/take", `{"lease": "1m"}`}, {"post/messages", `{"body": "x"}`}} {
		impatient.Go(func() {
			client := http.Client{Timeout: 500 * time.Millisecond}
			url := "http://" + follower.HTTP + "/api/v1/queues/" + request[0]
			if response, err := client.Post(url, "application/json", strings.NewReader(request[1])); err == nil {
				response.Body.Close()
				t.Errorf("%s: got %s, want a timeout", url, response.Status)
			}
		})
	}
	impatient.Wait()
	lines.Scan()

	// The new leader has run the abandoned get. Dalli's first attempt was waiting with it.
	harness.Eventually(t, "the get has reached the new leader", func() bool {
		return slices.ContainsFunc(followers, func(p *harness.Process) bool {
			return field(p.Talk(t, "stats\r\nquit\r\n"), "STAT cmd_get ") != "0"
		})
	})
	time.Sleep(300 * time.Millisecond) // a waiting request tries again within 200 ms

	want := map[string]counts{"get": {ready: 1}, "take": {ready: 1}, "post": {}, "dalli": {}}
	if lines.Text() == "confirmed" {
		want["dalli"] = counts{ready: 1}
	}
	for queue, want := range want {
		if got, _ := countsOf(t, follower, queue); got != want {
			t.Errorf("queue %s: got %+v, want %+v", queue, got, want)
		}
	}
}

// TestNoreplyProducerOnSlave enqueues with pymemcache's defaults, as on the old master after a switchover.
func TestNoreplyProducerOnSlave(t *testing.T) {
	t.Parallel()
	const program = `import select, sys
from pymemcache import Client
client = Client(sys.argv[1])
client.set("jobs", "lost")
select.select([client.sock], [], [], 10)  # until the server has ended the connection
try:
    client.set("jobs", "refused")
except OSError:
    print("failed")`
	python := harness.NeedPython(t, "pymemcache")
	admin := harness.FreeAddress(t)
	harness.StartNode(t, "-sid", "1", "-admin", admin)
	slave := harness.StartNode(t, "-sid", "2", "-mhost", "127.0.0.1", "-mport", harness.PortOf(admin))
	if got := output(t, python, "-c", program, slave.Addr); got != "failed\n" {
		t.Errorf("the second call printed %q, want failed", got)
	}
}

// TestResetBehindTwemproxy has one client's refused noreply enqueue reset the connection that a proxy shares among all.
// The others' unleased jobs return to their queue, their leases last, and the proxy connects again.
func TestResetBehindTwemproxy(t *testing.T) {
	t.Parallel()
	a, b := harness.StartNode(t), harness.StartNode(t)
	p := startTwemproxy(t, a, b)
	node := known(t, p, "{shared}", a, b)

	worker := harness.MustDial(t, p.address())
	worker.Do("set {shared} 0 0 1\r\nA\r\n", "STORED")
	worker.Do("set {shared} 0 0 1\r\nB\r\n", "STORED")
	worker.WantTaken("{shared}", "A")
	worker.WantTaken("{shared}/lease=600", "B")
	ack := fmt.Sprintf("delete {shared}/id=%d\r\n", worker.Receipt)

	io.WriteString(harness.MustDial(t, p.address()), "set {shared}/bogus 0 0 1 noreply\r\nx\r\n")
	harness.Eventually(t, "the unleased job is released", func() bool { return node.Stat("shared_reserved") == 1 })

	// A command that was under way during the reset fails visibly.
	reply := worker.Ask(ack)
	if strings.HasPrefix(reply, "SERVER_ERROR ") {
		reply = worker.Ask(ack)
	}
	if reply != "DELETED" {
		t.Errorf("the ack of the leased job: got %q, want DELETED", reply)
	}
	worker.WantSoon("{shared}", "A")
}
