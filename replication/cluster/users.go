package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"

	"qserver/access/revisions"
	"qserver/internal/httpjson"
)

const newerUsersPath = clusterPathPrefix + "newer-users"

// NewerUsers returns the auth files of the other nodes that supersede the one with this history. It waits at most
// queryTimeout, skips the nodes that fail, and works without a leader.
func (n *Node) NewerUsers(ctx context.Context, history revisions.History) [][]byte {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()

	var mu sync.Mutex
	var files [][]byte
	var requests sync.WaitGroup
	for _, address := range n.otherAddresses() {
		requests.Go(func() {
			var file []byte
			err := n.callPeer(ctx, http.MethodGet, address, newerUsersPath, history, &file)
			if err != nil || len(file) == 0 {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			files = append(files, file)
		})
	}

	requests.Wait()
	return files
}

// serveNewerUsers responds to another node's NewerUsers.
func (n *Node) serveNewerUsers(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	usersNewerThan := n.server.UsersNewerThan
	n.mu.Unlock()
	if usersNewerThan == nil {
		respond(w, errors.New("it is starting"))
		return
	}

	var history revisions.History
	if err := json.NewDecoder(io.LimitReader(r.Body, maxPeerJSONBytes)).Decode(&history); err != nil {
		respond(w, err)
		return
	}
	httpjson.Write(w, http.StatusOK, usersNewerThan(history))
}
