//go:build e2e

package differential

import (
	"fmt"
	"strings"
	"testing"
)

// editedApps each enqueue a job that notes "ann@example.com", and start a worker.
var editedApps = map[string]struct {
	queue string
	start func(*run)
}{
	"Rails": {"default", func(r *run) { railsWorker(r, "3600", `CodeJob.perform_later('event args[0]', 'ann@example.com')`) }},
	"Laravel": {"default", func(r *run) {
		laravelRun(r, `dispatch(new Job('ann@example.com'));`)
		laravelWork(r, "")
	}},
	"Symfony": {"async", func(r *run) {
		symfonyRun(r, `$this->send(new Task('ann@example.com'));`)
		r.start(symfonyWorker(r, "async"))
	}},
	"Celery": {"celery", func(r *run) {
		app := &celeryApp{run: r, variables: []string{"TEST_RESULTS=cache+memory://"}}
		app.python("-c", `import shop; shop.say.delay("ann@example.com")`)
		app.worker("--pool", "threads")
	}},
}

// TestEditIsOfferedOnlyIfItWorks corrects an address in each framework's job. The server must call the body literal,
// which makes the dashboard offer an edit, exactly if the worker then runs with the new address.
func TestEditIsOfferedOnlyIfItWorks(t *testing.T) {
	t.Parallel()
	for name, app := range editedApps {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRun(t, qserver)
			path := "queues/" + app.queue
			r.server.API(t, "POST "+path+"/pause", map[string]any{"what": "reserve"})
			app.start(r)
			r.until("the job", func() bool { return r.server.State(t, app.queue).Ready == 1 })

			job := r.server.API(t, fmt.Sprint("GET ", path, "/messages/", r.server.First(t, app.queue, "ready")), nil)
			edited := strings.ReplaceAll(job["body"].(string), "ann@", "annabelle@")
			if edited == job["body"] {
				t.Fatalf("the body %q does not show the address", edited)
			}
			r.server.API(t, "POST "+path+"/messages", map[string]any{"body": edited, "replaces": job["version"]})

			r.server.API(t, "POST "+path+"/resume", nil)
			r.until("the job's end", func() bool {
				state := r.server.State(t, app.queue)
				return state.Ready+state.Reserved == 0
			})

			works := r.count("annabelle@example.com") == 1 && r.count("ann@") == 0
			if offered := job["literal"] == true; offered != works {
				t.Errorf("literal is %v, but the edited job noted %q", offered, r.events())
			}
		})
	}
}
