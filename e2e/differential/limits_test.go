package differential

import (
	"os"
	"strings"
	"testing"
)

// limits has, for each page in docs, the quotes with which scenarios justify a difference from Redis.
var limits = map[string][]string{
	"celery.md": {
		"orders the tasks of one queue, not those of different queues",
		"Running tasks count toward the prefetch limit",
		"the tasks that wait on the server",
		"A task whose child process is lost runs again",
	},
	"rails.md": {"A queue name cannot contain `/`"},
}

// This test has no build tag, because CI may skip the scenarios after a change to the manual's prose.
func TestPagesStateTheLimits(t *testing.T) {
	for page, quotes := range limits {
		text, err := os.ReadFile("../../docs/" + page)
		if err != nil {
			t.Fatal(err)
		}
		oneLine := strings.Join(strings.Fields(string(text)), " ")
		for _, quote := range quotes {
			if !strings.Contains(oneLine, quote) {
				t.Errorf("docs/%s does not say %q", page, quote)
			}
		}
	}
}
