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
	Journal string
	Entry
}

// forward sends an entry to the leader. It stays pending until replication brings it back.
func forward(ctx context.Context, leader http.Handler, name string, entry Entry) error {
	if leader == nil {
		return storage.ErrReadOnly
	}
	body, _ := json.Marshal(forwarded{name, entry}) // strings and bytes cannot fail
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
	var received forwarded
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 64<<10)).Decode(&received)
	i := slices.IndexFunc(g.all(), func(journal *Journal) bool { return journal.name == received.Journal })
	if err != nil || i < 0 {
		httpjson.WriteError(w, http.StatusBadRequest, "invalid journal entry")
	} else if err := g.all()[i].publish(received.Entry); err != nil {
		httpjson.WriteError(w, http.StatusServiceUnavailable, err.Error())
	} else {
		w.WriteHeader(http.StatusNoContent)
	}
}

// statusOnly is an http.ResponseWriter that keeps only the status code.
type statusOnly int

func (s *statusOnly) Header() http.Header         { return http.Header{} }
func (s *statusOnly) Write(p []byte) (int, error) { return len(p), nil }
func (s *statusOnly) WriteHeader(status int)      { *s = statusOnly(status) }
