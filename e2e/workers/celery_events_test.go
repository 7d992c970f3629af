//go:build e2e

package workers

import (
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// Two receivers see every task, although the leader is killed. One has only the documented permissions, and so
// reserves its events. The other may peek, and so stays out of the job log.
func TestCeleryEventsSurviveFailover(t *testing.T) {
	testmode.NeedFull(t) // test_events.py covers an outage and the job log on one server
	t.Parallel()
	prod := harness.StartProduction(t, "-cluster-timeout", "1s", "-job-log", "16MiB")
	prod.AddUser("shop", "put,take=celery,celery.pidbox*")
	shopURL := prod.URL("shop") + "&" + patientOptions

	spawn := func(url string, args ...string) *harness.Process {
		cmd := pythonCommand(t, harness.Stable, url, append([]string{"-u"}, args...)...)
		cmd.Env = append(cmd.Env, "TEST_LOG="+filepath.Join(t.TempDir(), "log"))
		return harness.SpawnGroup(t, cmd)
	}
	await := func(p *harness.Process, text string) {
		t.Helper()
		harness.Eventually(t, text, func() bool { return strings.Contains(p.Output(), text) })
	}

	spawn(shopURL, "-m", "celery", "-A", "tasks", "worker", "-E", "-c", "1")
	dump := spawn(clusterURL(t, prod), "-m", "celery", "-A", "tasks", "events", "--dump")
	await(dump, "heartbeat") // it has the first mailbox

	// The tasks are delayed, so that the worker runs them throughout the failover.
	const receiver = `import tasks
def on_event(event):
    if not sent:
        sent.extend(tasks.perform.apply_async(["job"], task_id=f"task{n:02}", countdown=n / 10) for n in range(30))
        print("all sent")
    if event["type"] == "task-succeeded":
        done.add(event["uuid"])
        print(len(done), "succeeded")
sent, done = [], set()
tasks.app.events.Receiver(tasks.app.connection(), handlers={"*": on_event}).capture()`
	custom := spawn(shopURL, "-c", receiver)
	await(custom, "all sent")
	prod.Leader().Kill()

	await(custom, "30 succeeded")
	harness.Eventually(t, "30 tasks in the dump", func() bool {
		succeeded := map[string]bool{}
		for line := range strings.Lines(dump.Output()) {
			if _, rest, ok := strings.Cut(line, "task succeeded: tasks.perform("); ok {
				id, _, _ := strings.Cut(rest, ")")
				succeeded[id] = true
			}
		}
		return len(succeeded) == 30
	})

	leader := prod.Leader()
	history := leader.MustRun(t, "history", "-json", "-n", "0")
	for _, unwanted := range []string{"celeryev.pidbox.worker.0", "delivery_info"} {
		if strings.Contains(history, unwanted) {
			t.Errorf("the job log has %q, want no events of the first receiver, and no event's content:\n%s", unwanted, history)
		}
	}
	if classes := leader.MustRun(t, "classes"); strings.Contains(classes, "celeryev") {
		t.Errorf("the job classes include events:\n%s", classes)
	}
}
