package client

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/remote"
	"qserver/replication"
)

// slowNode says how long a server takes to accept a connection, and to respond to a probe or another request.
type slowNode struct{ connect, probe, request time.Duration }

func (n slowNode) dial(ctx context.Context, _ string) (net.Conn, error) {
	select {
	case <-time.After(n.connect):
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if r, err := http.ReadRequest(bufio.NewReader(server)); err == nil && r.URL.Path == "/healthz" {
			time.Sleep(n.probe)
		} else {
			time.Sleep(n.request)
		}
		io.WriteString(server, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
	}()
	return client, nil
}

func TestImportOutlastsASilentServer(t *testing.T) {
	const never = time.Hour
	slow := slowNode{probe: 5 * time.Second, request: time.Minute}
	frozen := slowNode{probe: never, request: never}

	for name, test := range map[string]struct {
		first, later slowNode
		want         time.Duration
		fails        bool
	}{
		"a slow node gets one request": {first: slow, later: slow, want: time.Minute},
		"a frozen one is left":         {first: frozen, want: 12 * time.Second},
		"one without power is left":    {first: slowNode{connect: never}, want: 12 * time.Second},
		"a lost request is repeated":   {first: slowNode{request: never}, want: remote.ChangeTimeout},
		"the wait ends":                {first: frozen, later: frozen, want: 82 * time.Second, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			im := &importer{bulkCommand: &bulkCommand{stderr: io.Discard}, serverResponded: true}
			start, node := time.Now(), test.first
			err := im.outlastFailover(t.Context(), func(ctx context.Context) error {
				client := replication.Client{Address: "server", Connect: node.dial}
				node = test.later
				return remote.Ask(ctx, client, http.MethodPost, queuePath("q", "messages"), nil, new(any))
			})

			if took := time.Since(start); took != test.want || (err != nil) != test.fails {
				t.Errorf("%s: got %v after %v, want fails=%v after %v", name, err, took, test.fails, test.want)
			}
			time.Sleep(2 * never) // the servers' goroutines end
		})
	}
}
