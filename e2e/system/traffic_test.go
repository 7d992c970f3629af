//go:build e2e

package system

import (
	"io"
	"net"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestBusyAndSetMisses(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "-admin", harness.FreeAddress(t))
	send := func(commands string) net.Conn {
		c, err := net.Dial("tcp", n.Addr)
		if err == nil {
			t.Cleanup(func() { c.Close() })
			_, err = io.WriteString(c, commands)
		}
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	reports := func(line string) {
		t.Helper()
		harness.Eventually(t, "the report has "+line, func() bool { return strings.Contains(string(n.Fetch(t, "/rpc/report")), line+"\n") })
	}
	send("set a 0 0 1\r\nx\r\nadd a 0 0 1\r\nx\r\nms a 1\r\nx\r\nms a 1 ME\r\nx\r\nappend a 0 0 1\r\nx\r\n")
	reports("cnt_set\t5")
	reports("cnt_set_misses\t3")
	reports("serv_task_count\t0")

	send("get b/t=600000\r\n")
	leaving := send("get c/t=600000\r\n")
	reports("serv_task_count\t2")
	if out := harness.MustRun(t, "status", "-admin", n.HTTP); !strings.Contains(out, ", 2 busy\n") {
		t.Errorf("status printed\n%s", out)
	}
	harness.MustRun(t, "put", "b", "x", "-admin", n.HTTP)
	reports("serv_task_count\t1")
	leaving.Close()
	reports("serv_task_count\t0")
}
