package client

import (
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"qserver/admin/api"
	"qserver/storage"
	"qserver/storage/settings"
)

// startingStore has a delayed message, which it has not examined yet unless restored is set.
type startingStore struct {
	*storage.Store
	restored bool
}

func (s startingStore) RetryGroups([]byte) ([]storage.RetryGroup, bool) { return nil, s.restored }

func (startingStore) EachQueue(_ string, use func(*storage.QueueStats) bool) {
	var q storage.QueueStats
	q.Name = "mail"
	q.Delayed = 1
	use(&q)
}

func TestEmptyRetriesSayWhetherTheyArePartial(t *testing.T) {
	store, err := storage.Open(t.TempDir(), storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	for restored, outputs := range map[bool]map[string]string{
		false: {"-json=false": "no retries found", "-json": `{"partial":true,"retries":[]}`},
		true:  {"-json=false": "no retries found", "-json": `{"retries":[]}`},
	} {
		server := httptest.NewServer(api.New(api.Options{Store: startingStore{store, restored}}))
		for flag, want := range outputs {
			var stdout, stderr strings.Builder
			err := retries(t.Context(), []string{flag, "-admin", server.Listener.Addr().String()}, nil, &stdout, &stderr)
			warned := strings.Contains(stderr.String(), "not all retries were counted")
			if err != nil || stdout.String() != want+"\n" || warned == restored {
				t.Errorf("%s, restored %v: printed %q and %q, error %v", flag, restored, &stdout, &stderr, err)
			}
		}
		server.Close()
	}
}

// A framework's own retry has failed, although it has neither an error nor a used attempt.
func TestRetriesLeadToHandledFailures(t *testing.T) {
	store, err := storage.Open(t.TempDir(), storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	server := httptest.NewServer(api.New(api.Options{Store: store}))
	defer server.Close()

	worker := store.NewSession()
	defer worker.Close()
	for name, job := range map[string]storage.PutRequest{
		"mail":  {Body: []byte("unlisted")},
		"hooks": {Body: []byte("listed"), Group: "order7", GroupLimit: settings.GroupOrdered},
	} {
		queue := []byte(name)
		_, err := worker.Enqueue(queue, job)
		if err = errors.Join(err, worker.Commit()); err != nil {
			t.Fatal(err)
		}
		delivery, _, err := worker.Reserve(queue, storage.ReserveOptions{})
		if err != nil {
			t.Fatal(err)
		}
		job.Delay = time.Hour
		err = worker.RetryInPlace(queue, delivery.Receipt, job, []byte("HTTP 503"))
		if err = errors.Join(err, worker.Commit()); err != nil {
			t.Fatal(err)
		}

		for _, flag := range []string{"-messages=false", "-messages"} {
			var out strings.Builder
			err := retries(t.Context(), []string{name, flag, "-admin", server.Listener.Addr().String()}, nil, &out, &out)
			needsHint := name == "mail" || flag != "-messages"
			if err != nil || strings.Contains(out.String(), "never") ||
				needsHint && !strings.Contains(out.String(), "qserver failures") {
				t.Errorf("retries %s %s printed %q, error %v", name, flag, &out, err)
			}
		}
	}
}
