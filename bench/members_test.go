package main

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
)

func TestJetStreamIsReadyOnceItPlacesStreams(t *testing.T) {
	steps := []struct{ request, header, body string }{
		{"CREATE", "NATS/1.0 503\r\n\r\n", ""},
		{"CREATE", "", `{"error":{"err_code":10005,"description":"no suitable peers for placement"}}`},
		{"CREATE", "", `{"config":{}}`},
		{"DELETE", "", `{"error":{"err_code":10008,"description":"temporarily unavailable"}}`},
		{"DELETE", "", `{"error":{"err_code":10059,"description":"stream not found"}}`},
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	var done atomic.Int64
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			for lines := bufio.NewScanner(conn); lines.Scan(); {
				if request, ok := strings.CutPrefix(lines.Text(), "PUB $JS.API.STREAM."); ok {
					header, body := "", `{"success":true}`
					if i := int(done.Load()); i < len(steps) && strings.HasPrefix(request, steps[i].request) {
						header, body = steps[i].header, steps[i].body
						done.Add(1)
					}
					fmt.Fprintf(conn, "HMSG inbox 1 %d %d\r\n%s\r\n", len(header), len(header+body), header+body)
				}
			}
			conn.Close()
		}
	}()
	s := &server{protocol: "jetstream", addr: ln.Addr().String()}
	if err := s.awaitStreams(t.Context()); err != nil || int(done.Load()) != len(steps) {
		t.Errorf("ready after %d of %d steps: %v", done.Load(), len(steps), err)
	}
}
