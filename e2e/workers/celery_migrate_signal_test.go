//go:build e2e

package workers

import (
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestCeleryMovingOverSurvivesSIGTERM stops the manual's script when kombu has popped a task from Redis, but not yet recorded it as unacked.
func TestCeleryMovingOverSurvivesSIGTERM(t *testing.T) {
	t.Parallel()
	redis := harness.StartRedis(t, harness.FreeAddress(t), t.TempDir())
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	var script string
	for _, block := range harness.CodeBlocks(t, "../../docs/framework-migration.md") {
		if strings.Contains(block.Text, "migrate_tasks") {
			script = strings.NewReplacer("from shop ", "from tasks ", "127.0.0.1:6379", redis.Addr).Replace(block.Text)
		}
	}
	if !strings.Contains(script, redis.Addr) {
		t.Fatalf("expected a script with the Redis address, got %q", script)
	}
	cmd := pythonCommand(t, harness.Newest, patientURL(s.Addr), "-c", `
import signal, sys, textwrap
from celery import Celery
from kombu.transport.redis import QoS

old = Celery(broker=sys.argv[1], set_as_current=False)
for job in "first", "second", "third":
    old.send_task("tasks.perform", [job])

record = QoS.append
def record_after_signal(self, message, tag):
    if b"second" in message.body:
        signal.raise_signal(signal.SIGTERM)
    record(self, message, tag)
QoS.append = record_after_signal

exec(textwrap.dedent(sys.argv[2]), {})
`, "redis://"+redis.Addr, script)
	out, err := cmd.CombinedOutput()
	left := harness.MustDial(t, redis.Addr).Ask("LLEN celery\r\n")
	moved := s.State(t, "celery").Ready
	if err == nil || moved != 1 || left != ":2" {
		t.Errorf("got %v with %d tasks moved and %s left, want a failure with 1 and :2\n%s", err, moved, left, out)
	}
}
