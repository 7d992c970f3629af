//go:build e2e

package system

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// TestStopWhileReopening shows that a slave which opens its folder again, with a new copy of the master's messages, still obeys SIGTERM.
func TestStopWhileReopening(t *testing.T) {
	t.Parallel()
	master, slave, masterAdmin, slaveAdmin := masterAndSlave(t, "-ulog-keep", "1MiB")
	slave.Stop()
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	body := strings.Repeat("x", 64<<10)
	lost := func() bool {
		a, err := askReplication(masterAdmin)
		return err == nil && len(a.Slaves) == 1 && a.Slaves[0].State == "lost"
	}
	harness.Eventually(t, "the master's log no longer reaches back to the slave", func() bool {
		for range 16 {
			fmt.Fprintf(c, "set jobs 0 0 %d\r\n%s\r\n", len(body), body)
			if got, err := c.Line(); got != "STORED" {
				t.Fatalf("set: %q %v", got, err)
			}
		}
		response, err := http.Post("http://"+masterAdmin+"/rpc/synchronize?hard=1", "", nil)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		return lost()
	})
	master.Suspend()
	slave.Start()
	request, err := net.Dial("tcp", slaveAdmin) // the slave waits a second for the rest of this request before it opens its folder again
	if err != nil {
		t.Fatal(err)
	}
	defer request.Close()
	io.WriteString(request, "GET /healthz HTTP/1.1\r\n")
	master.Resume()
	harness.Eventually(t, "the slave closes its folder", func() bool { return strings.Contains(slave.Output(), "msg=draining") })
	syscall.Kill(slave.Pid, syscall.SIGTERM)
	select {
	case <-slave.Ended:
	case <-time.After(harness.Timeout):
		t.Errorf("the slave goes on after SIGTERM:\n%s", slave.Output())
	}
}

// TestStopDuringHandOver shows that a master obeys SIGTERM while qserver follow waits for its slave.
func TestStopDuringHandOver(t *testing.T) {
	t.Parallel()
	masterAdmin, slaveAdmin := harness.FreeAddress(t), harness.FreeAddress(t)
	master := harness.StartNode(t, "-sid", "1", "-admin", masterAdmin, "-drain", "0s")
	slave := harness.StartNode(t, "-sid", "2", "-admin", slaveAdmin, "-mhost", "127.0.0.1", "-mport", harness.PortOf(masterAdmin), "-riv", "600000")
	follows(t, slaveAdmin, masterAdmin)
	// With -riv, the slave stalls after its first batch, however many records that has. Only a job stored after that batch is sure to be missing.
	slave.Stop()
	enqueueRange(t, master.Addr, "jobs", 1, 1)
	first, err := askReplication(masterAdmin)
	if err != nil {
		t.Fatal(err)
	}
	slave.Start()
	harness.Eventually(t, "the slave applies its first batch", func() bool {
		a, err := askReplication(slaveAdmin)
		return err == nil && a.LSN >= first.LSN
	})
	enqueueRange(t, master.Addr, "jobs", 2, 2)
	answered := make(chan error, 1)
	began := time.Now()
	go func() {
		_, err := harness.Run(t, "follow", "-admin", masterAdmin, "-timeout", "1m", slaveAdmin)
		answered <- err
	}()
	c, err := harness.Dial(master.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	harness.Eventually(t, "the master refuses writes", func() bool {
		fmt.Fprintf(c, "add jobs 0 0 1\r\nx\r\n") // stores nothing, so the slave stays close enough for a handover
		got, err := c.Line()
		return err == nil && strings.Contains(got, "read-only")
	})
	syscall.Kill(master.Pid, syscall.SIGTERM)
	select {
	case <-master.Ended:
	case <-time.After(harness.Timeout):
		t.Errorf("the master goes on after SIGTERM:\n%s", master.Output())
	}
	if strings.Contains(master.Output(), "messages held") {
		t.Error("it says that clients held messages, and none did")
	}
	if err := <-answered; err == nil {
		t.Error("the slave leads without all records")
	} else if time.Since(began) >= time.Minute {
		t.Errorf("the handover ran into its timeout instead of ending on SIGTERM: %v", err)
	}
}
