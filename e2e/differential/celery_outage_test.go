//go:build e2e

package differential

import (
	"slices"
	"strings"
)

// celeryBackendOutage stops the result backend under a backlog. One child must store STARTED, and the other update a chord.
var celeryBackendOutage = scenario{
	name: "outage of the result backend",
	play: func(r *run) {
		results := r.remainingRedis()
		a := &celeryApp{run: r, variables: []string{"TEST_RESULTS=" + results.url(), `TEST_SETTINGS={"task_track_started": true}`}}
		a.producer = a.python("produce.py", "backend_outage")
		a.awaitFile("sent")
		a.configure(map[string]any{"max_deliveries": 1})

		results.stop()
		worker := a.worker("-c", "2")
		r.until("the worker to notice the outage", func() bool {
			out := worker.Output()
			if r.backend == redis {
				return strings.Contains(out, "Cannot connect to redis")
			}
			return strings.Contains(out, "Worker-1] waiting for the result") && strings.Contains(out, "Worker-2] waiting for the result")
		})

		results.start()
		a.end(worker, "body", "task_success shop.add", "task_success shop.unstored")
	},
	normalize: func(events []string) []string { return slices.Sorted(slices.Values(events)) },
	want: celeryEvents(`add 1 1; backlog x20; body; chord: SUCCESS; exit 0; left: 0; member
		task_success shop.add; task_success shop.unstored; tracked: SUCCESS 2`),
}
