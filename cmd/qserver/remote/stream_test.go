package remote

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/replication"
)

func TestStreamEndsOnlyWithSilentServer(t *testing.T) {
	const response = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
	for name, tt := range map[string]struct {
		early         int // bytes of the response that are sent at once; the rest takes an hour
		frozen, noDNS bool
	}{
		"frozen before the header": {frozen: true},
		"frozen in the body":       {early: len(response) - 1, frozen: true},
		"slow":                     {},
		"slow, and DNS fails":      {noDNS: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				serve := func(c net.Conn) {
					r, err := http.ReadRequest(bufio.NewReader(c))
					if err != nil {
						return
					}
					io.WriteString(c, response[:tt.early])
					if tt.frozen || r.URL.Path != "/healthz" {
						time.Sleep(time.Hour)
					}
					io.WriteString(c, response[tt.early:])
				}
				begun := time.Now()
				port := replication.Client{Address: "server", Connect: func(context.Context, string) (net.Conn, error) {
					if tt.noDNS && time.Since(begun) > 0 {
						return nil, errors.New("no such host")
					}
					client, server := net.Pipe()
					go serve(server)
					return client, nil
				}}
				got, err := Open(t.Context(), port, http.MethodGet, "/api/v1/events", "", nil)
				if err == nil {
					_, err = io.ReadAll(got.Body)
					got.Body.Close()
				}
				gaveUp := strings.Contains(fmt.Sprint(err), "has not responded") && cli.ExitCode(err) == cli.ExitUnavailable && time.Since(begun) < 3*time.Minute
				if tt.frozen && !gaveUp || !tt.frozen && err != nil {
					t.Errorf("got %v after %v", err, time.Since(begun))
				}
				time.Sleep(2 * time.Hour) // serve returns
			})
		})
	}
}
