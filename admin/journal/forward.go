package journal

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"qserver/internal/httpjson"
	"qserver/storage"
)

// Path is where the leader accepts its followers' entries. It exists only on the cluster port.
const Path = "/journal/v1/entries"

type forwarded struct {
	Journal string `json:"Journal"`
	Entry
}

// forward sends an entry to the leader. It stays pending until replication brings it back.
func forward(ctx context.Context, leader http.Handler, name string, entry Entry) error {
	if leader == nil {
		return storage.ErrReadOnly
	}

	body, _ := json.Marshal(forwarded{Journal: name, Entry: entry}) // strings and bytes cannot fail
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, Path, bytes.NewReader(body))
	if err != nil {
		return err
	}

	var status statusOnly
	leader.ServeHTTP(&status, request)
	if status != http.StatusNoContent {
		return fmt.Errorf("the leader responded with status %d", status)
	}

	return nil
}

// ServeHTTP accepts a forwarded entry. The caller must have authenticated the sender as a cluster node.
func (g *Group) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const maxBodyBytes = 64 << 10
	body := http.MaxBytesReader(w, r.Body, maxBodyBytes)

	var received forwarded
	if err := json.NewDecoder(body).Decode(&received); err != nil {
		httpjson.WriteError(w, http.StatusBadRequest, "invalid journal entry")
		return
	}

	journals := g.all()
	i := slices.IndexFunc(journals, func(journal *Journal) bool { return journal.name == received.Journal })
	if i < 0 {
		httpjson.WriteError(w, http.StatusBadRequest, "invalid journal entry")
		return
	}

	if err := journals[i].publish(received.Entry); err != nil {
		httpjson.WriteError(w, http.StatusServiceUnavailable, err.Error())
		return
	}

	w.WriteHeader(http.StatusNoContent)
}

// statusOnly is an http.ResponseWriter that keeps only the status code.
type statusOnly int

func (s *statusOnly) Header() http.Header         { return http.Header{} }
func (s *statusOnly) Write(p []byte) (int, error) { return len(p), nil }
func (s *statusOnly) WriteHeader(status int)      { *s = statusOnly(status) }
