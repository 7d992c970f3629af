package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

func fileWith(t *testing.T, content string) *os.File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	return file
}

func pipeWith(t *testing.T, content string) (readEnd, writeEnd *os.File) {
	t.Helper()
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		readEnd.Close()
		writeEnd.Close()
	})
	writeEnd.WriteString(content)
	return readEnd, writeEnd
}

// newLineSender returns a sender whose server calls onLine with each body, and then confirms it.
func newLineSender(t *testing.T, onLine func(body string)) *lineSender {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var enqueued apitypes.Enqueued
		var m newMessage
		for lines := json.NewDecoder(r.Body); lines.Decode(&m) == nil; {
			onLine(string(m.Base64))
			enqueued.IDs = append(enqueued.IDs, 1)
		}
		json.NewEncoder(w).Encode(enqueued)
	}))
	t.Cleanup(server.Close)
	r := remote.NewServer(cli.NewFlags("put"), []string{"QSERVER_ADMIN=" + server.Listener.Addr().String()})
	return &lineSender{target: httpTarget{server: r, queue: "mail"}, queue: "mail", stdout: io.Discard, stderr: io.Discard}
}

// The signal arrives during a request, while more lines wait in the pipe. Ctrl-C also ends the writer.
func TestSignalSendsOnlyCompleteLines(t *testing.T) {
	for _, writerEnds := range []bool{false, true} {
		ctx, interrupt := context.WithCancelCause(t.Context())
		stdin, writer := pipeWith(t, "one\ntw")
		sender := newLineSender(t, func(body string) {
			if body != "one" {
				return
			}
			writer.WriteString("o\nthree\nfragm")
			if writerEnds {
				writer.Close()
			}
			interrupt(cli.ErrInterrupted)
		})
		err := sender.run(ctx, stdin)
		if err == nil || !strings.HasPrefix(err.Error(), "interrupted: 3 messages enqueued in mail; to resume at line 4:") {
			t.Errorf("the writer ends: %v; got %v", writerEnds, err)
		}
	}
}

func TestSignalStopsInputThatNeverPauses(t *testing.T) {
	ctx, interrupt := context.WithCancelCause(t.Context())
	interrupt(cli.ErrInterrupted)
	const lines = 1000
	sender := newLineSender(t, func(string) {})
	err := sender.run(ctx, fileWith(t, strings.Repeat(strings.Repeat("x", 999)+"\n", lines)))
	if !errors.Is(err, cli.ErrInterrupted) || sender.linesStored != sender.linesRead || sender.linesRead == lines {
		t.Errorf("got %v after %d lines were read and %d stored", err, sender.linesRead, sender.linesStored)
	}
}

func TestLostResponseNamesTheUncertainLines(t *testing.T) {
	stdin, writer := pipeWith(t, "one\n")
	sender := newLineSender(t, func(body string) {
		if body != "one" {
			panic(http.ErrAbortHandler)
		}
		writer.WriteString("two\nthree\n")
	})
	err := sender.run(t.Context(), stdin)
	if cli.ExitCode(err) != cli.ExitUnavailable || !strings.Contains(err.Error(), "lines 2 to 3 may or may not have been stored; to resume at line 2:") {
		t.Fatalf("after a lost response: got %v (exit code %d), want code %d, lines 2 to 3 in doubt and advice to resume at line 2",
			err, cli.ExitCode(err), cli.ExitUnavailable)
	}
	if strings.Contains(err.Error(), "not a qserver") {
		t.Errorf("a lost connection is reported as %q", err)
	}
}

func TestStreamThatEndsInsideALineIsReported(t *testing.T) {
	stdin, writer := pipeWith(t, "one\nfragm")
	sender := newLineSender(t, func(string) { writer.Close() })
	var stderr strings.Builder
	sender.stderr = &stderr
	if err := sender.run(t.Context(), stdin); err != nil || !strings.Contains(stderr.String(), "line 2 may be incomplete") {
		t.Errorf("got %v and %q", err, &stderr)
	}
}

func TestRequestsOutlastTheSignalBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		signaled, stop := context.WithTimeout(t.Context(), time.Hour)
		defer stop()
		requests, cancel := withGracePeriod(signaled, sendGrace)
		defer cancel()
		<-requests.Done()
		if got := time.Since(start); got != time.Hour+sendGrace {
			t.Errorf("the requests ended after %v", got)
		}
	})
}

func TestGarbledLinesCauseOneWarning(t *testing.T) {
	for _, tt := range []struct{ input, advice string }{
		{"{\n  \"to\": 1\n}\n{\n  \"to\": 2\n}\n", "jq -c"},
		{"null\r\n[\r\n  1\r\n]\r\n", "jq -c"},
		{"{\"to\": 1,\n \"cc\": 2}\n", "jq -c"},
		{"\x00b\x00\n\x00c\x00\n\x00", "iconv"}, // the tail of a UTF-16LE file
		{"\x00b\x00\n\x00c\x00\n", "iconv"},     // and of a UTF-16BE file
		{"\xff\xfeb\x00\n\x00", ""},
		{"{\"to\": 1}\n{}\n[1]\n[INFO] Dear Ann,\n{name},\n", ""},
	} {
		for _, raw := range []bool{false, true} {
			var stderr strings.Builder
			sender := newLineSender(t, func(string) {})
			sender.stderr = &stderr
			sender.raw = raw
			if err := sender.run(t.Context(), fileWith(t, tt.input)); err != nil {
				t.Fatalf("input %q, -raw=%v: got %v, want success", tt.input, raw, err)
			}

			got := stderr.String()
			if raw || tt.advice == "" {
				if got != "" {
					t.Errorf("input %q, -raw=%v: got %q, want no warning", tt.input, raw, got)
				}
			} else if strings.Count(got, tt.advice) != 1 {
				t.Errorf("input %q: got %q, want one warning that advises %s", tt.input, got, tt.advice)
			}
		}
	}
}
