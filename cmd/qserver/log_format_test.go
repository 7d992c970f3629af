package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// wantRecords checks that log consists of JSON records, and contains each of texts.
func wantRecords(t *testing.T, log string, texts ...string) {
	t.Helper()
	for line := range strings.Lines(log) {
		var record struct{ Time, Level, Msg string }
		if err := json.Unmarshal([]byte(line), &record); err != nil || record.Level == "" {
			t.Errorf("not a record: %q", line)
		}
	}

	for _, text := range texts {
		if !strings.Contains(log, text) {
			t.Errorf("%s is missing from\n%s", text, log)
		}
	}
}

func TestJSONLogOfClusterNodeAndWorker(t *testing.T) {
	start := func(args ...string) *harness.Process {
		cmd := harness.BoundedCommand(t, harness.Binary(t), args...)
		cmd.Env = append(harness.Environ(), "QSERVER_LOG_FORMAT=json")
		return harness.Spawn(t, cmd)
	}
	await := func(process *harness.Process, text string) {
		harness.Eventually(t, text, func() bool { return strings.Contains(process.Output(), text) })
	}

	cluster := harness.NewCluster(t, 1)
	listen, admin := harness.FreeAddress(t), harness.FreeAddress(t)
	node := start(cluster.Flags(cluster.Peers[0],
		"-data", t.TempDir(), "-listen", listen, "-admin", admin, "-log-level", "debug")...)
	await(node, `"msg":"ready"`)
	await(node, "entering leader state")

	put := start("put", "-admin", admin, "mail", "hello")
	put.WantExit(0)
	if strings.Contains(put.Output(), "qserver:") {
		t.Errorf("put printed %q", put.Output())
	}

	worker := start("work", "mail", "-url", "qserver://"+listen, "--", "sh", "-c", `printf 'a\377\nb' >&2; exit 65`)
	await(worker, `"error":`)
	for _, process := range []*harness.Process{worker, node} {
		process.Signal(syscall.SIGTERM)
		process.WantExit(0)
	}

	wantRecords(t, worker.Output(), `"queue":"mail"`, `"output":"a\\xff"`, `"output":"b"`)
	wantRecords(t, node.Output(), `"msg":"stopping"`)
}

func TestFatalErrorsInJSON(t *testing.T) {
	file := filepath.Join(t.TempDir(), "qserver.yaml")
	if err := os.WriteFile(file, []byte("memory: much\nlog-format: json\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	server := []string{"-log-format=json", "-listen", harness.AnyPort, "-admin", harness.AnyPort}
	for want, args := range map[string][]string{
		`"exit":78`:        {"-config", file},
		`"exit":73`:        append(server, "-data", t.TempDir(), "-log", filepath.Join(file, "log")),
		"user:xxxxx@":      {"-listen", "http://user:secret@host", "-log-format", "JSON"},
		"put the command":  {"work", "mail", "-log-format", "json"},
		"work: cannot sta": {"work", "mail", "-log-format", "json", "--", file},
	} {
		wantRecords(t, runWithJournal(t, false, args...), `"level":"ERROR"`, want)
	}
}

func TestLogQueueNoticesInJSON(t *testing.T) {
	var stderr strings.Builder
	queue := &logQueue{format: jsonFormat, fallback: &logQueue{write: stderr.Write}}
	queue.writeToFallback(queue.lossNotice(3), syscall.ENOSPC)
	queue.fallback.flush(harness.Timeout)

	wantRecords(t, stderr.String(), "cannot write the log", `"lines":3`)
}

func TestPlainMessagesInJSON(t *testing.T) {
	var stderr strings.Builder
	output := &serverOutput{format: jsonFormat, stderrQueue: &logQueue{write: stderr.Write}}
	output.warnings().Write([]byte("qserver: panic\n\tstack\n"))
	output.stderrQueue.flush(harness.Timeout)

	wantRecords(t, stderr.String(), `"level":"WARN","msg":"panic\n\tstack"`)
}
