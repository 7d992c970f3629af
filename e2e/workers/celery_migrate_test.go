//go:build e2e

package workers

import (
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestCeleryMovingOver runs the manual's script on a Redis whose tasks "celery migrate" would miss or duplicate.
func TestCeleryMovingOver(t *testing.T) {
	t.Parallel()
	const options = `{"global_keyprefix": "old:", "priority_steps": list(range(10)), "sep": ":"}`
	redis := "redis://" + harness.StartRedis(t, harness.FreeAddress(t), t.TempDir()).Addr
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	var script string
	for _, block := range harness.CodeBlocks(t, "../../docs/framework-migration.md") {
		if strings.Contains(block.Text, "migrate_tasks") {
			script = strings.NewReplacer("from shop ", "from tasks ", "OPTIONS = {}", "OPTIONS = "+options, "redis://127.0.0.1:6379", redis).Replace(block.Text)
		}
	}
	if !strings.Contains(script, redis) {
		t.Fatalf("expected a script with the Redis URL, got %q", script)
	}
	cmd := pythonCommand(t, harness.Newest, patientURL(s.Addr)+"&prefix=shop.", "-c", `
import sys, textwrap
import qserver
from celery import Celery
from kombu import Exchange, Queue
from tasks import app

topic = Exchange("topic", "topic")
old = Celery(broker=sys.argv[1], set_as_current=False)
old.conf.broker_transport_options = `+options+`
app.conf.task_queues = old.conf.task_queues = [Queue("celery", topic, "#"), Queue("mail", topic, "mail.#")]
for priority in range(10):
    old.send_task("tasks.perform", ["job"], priority=priority)
old.send_task("tasks.perform", ["later"], countdown=3600)
old.send_task("tasks.perform", ["both"], queue="mail", routing_key="mail.new")

exec(textwrap.dedent(sys.argv[2]))

import redis
print("left", list(redis.from_url(sys.argv[1]).scan_iter(_type="list")))
for queue in "celery", "mail":
    counts = qserver.Client().counts(queue)
    print(queue, counts.ready, counts.delayed)
`, redis, script)
	const want = "celery 12\nmail 1\nleft []\ncelery 11 1\nmail 1 0\n"
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
		t.Errorf("%v: got\n%s\nwant\n%s", err, out, want)
	}
}
