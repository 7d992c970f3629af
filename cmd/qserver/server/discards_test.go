package server_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/replication"
)

func TestDiscardsHaveMetrics(t *testing.T) {
	t.Parallel()
	web := replication.Client{Address: harness.FreeAddress(t)}
	s := servertest.Start(t, "-admin", web.Address)
	c, err := net.Dial("tcp", s.Addr())
	must(t, err)
	defer c.Close()
	io.WriteString(c, strings.Repeat("set q/dedup=a 0 0 1 noreply\r\nx\r\n", 3)+"add q 0 0 1 noreply\r\nx\r\nmn\r\n")
	_, err = bufio.NewReader(c).ReadString('\n')
	must(t, err)
	_, metrics, err := web.Ask(t.Context(), http.MethodGet, "/metrics", nil, 1<<20)
	must(t, err)
	for _, want := range []string{"qserver_enqueues_deduplicated_total 2\n", "qserver_noreply_errors_total 1\n"} {
		if !strings.Contains(string(metrics), want) {
			t.Errorf("the metrics lack %q", want)
		}
	}
}
