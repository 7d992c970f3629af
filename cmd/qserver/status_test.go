package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

func TestStatusOfManyQueues(t *testing.T) {
	t.Parallel()
	var pages atomic.Int64
	server, proxy := startCountedServer(t, func(endpoint string) {
		if endpoint == "queues" {
			pages.Add(1)
		}
	})

	const queues = 2100
	var sets strings.Builder
	for i := range queues - 1 {
		fmt.Fprintf(&sets, "set q%d 0 0 1 noreply\r\nx\r\n", i)
	}
	sets.WriteString("set urgent 0 0 1 noreply\r\nx\r\nset urgent 0 0 1\r\nx\r\n")
	server.Connect(t).Do(sets.String(), "STORED")

	got := harness.MustRun(t, "status", "-admin", proxy)
	if pages.Load() != 2 || !strings.Contains(got, "\nurgent ") || !strings.Contains(got, "\n100 of 2100 queues\n") {
		t.Errorf("status read %d pages, and printed %.1000q; want 2 pages, and the 100 most urgent queues", pages.Load(), got)
	}

	var report struct{ Queues []apitypes.Queue }
	got = server.MustRun(t, "status", "-json")
	if err := json.Unmarshal([]byte(got), &report); err != nil || len(report.Queues) != queues {
		t.Errorf("status -json printed %d queues (%v), want %d", len(report.Queues), err, queues)
	}

	got = server.MustRun(t, "queues")
	if lines := strings.Count(got, "\n"); lines != queues+2 {
		t.Errorf("queues printed %d lines, want %d rows between the headings and the total", lines, queues)
	}
}
