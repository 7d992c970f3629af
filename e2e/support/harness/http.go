package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// Fetch gets a path from the HTTP port and returns the body. It fails the test unless the status is 200.
func (p *Process) Fetch(t testing.TB, path string) []byte {
	t.Helper()

	response, err := p.HTTPClient().Get(p.URL(path))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %v", path, response.Status, err)
	}
	return body
}

// QueueState is an entry in the response of /api/v1/queues.
type QueueState struct {
	Name                                           string
	Items, Ready, Reserved, Delayed, Dead, Waiters int
}

// State returns a queue's counts. They are zero if the queue does not exist.
func (p *Process) State(t testing.TB, queue string) QueueState {
	t.Helper()

	var list struct{ Queues []QueueState }
	if err := json.Unmarshal(p.Fetch(t, "/api/v1/queues"), &list); err != nil {
		t.Fatal(err)
	}

	for _, q := range list.Queues {
		if q.Name == queue {
			return q
		}
	}
	return QueueState{Name: queue}
}

// API sends a request such as "GET queues", whose path is relative to /api/v1/, with body encoded as JSON. It returns
// the decoded response, and fails the test if the request does not succeed.
func (p *Process) API(t testing.TB, request string, body any) (response map[string]any) {
	t.Helper()

	method, path, _ := strings.Cut(request, " ")
	text, err := json.Marshal(body)
	if err != nil {
		t.Fatal(err)
	}

	url := p.URL("/api/v1/" + path)
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	if p.Production == nil {
		req.SetBasicAuth("ann", "secret of ann") // for servers that require authentication
	}

	res, err := p.HTTPClient().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()

	err = json.NewDecoder(res.Body).Decode(&response)
	if err != nil || res.StatusCode >= 300 {
		t.Fatalf("%s %s: %s, %v, %v", request, text, res.Status, response, err)
	}
	return response
}

// First returns the ID of a queue's first message in the given state. There must be one.
func (p *Process) First(t testing.TB, queue, state string) any {
	t.Helper()

	response := p.API(t, "GET queues/"+queue+"/messages?state="+state, nil)
	messages := response["messages"].([]any)
	first := messages[0].(map[string]any)
	return first["id"]
}

// WaitDead waits until a queue has exactly count dead letters.
func (p *Process) WaitDead(t testing.TB, queue string, count int) {
	t.Helper()
	Eventually(t, fmt.Sprintf("%d dead messages", count), func() bool {
		return p.State(t, queue).Dead == count
	})
}
