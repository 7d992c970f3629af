package harness

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/replication/cluster"
)

// Await polls until check returns nil. After Timeout, it fails the test with the last error.
func Await(t testing.TB, what string, check func() error) {
	t.Helper()

	var err error
	succeeded := poll(func() bool {
		err = check()
		return err == nil
	})
	if !succeeded {
		t.Fatalf("%s: not within %v: %v", what, Timeout, err)
	}
}

// Cluster holds what the nodes of a cluster share.
type Cluster struct {
	Peers      []string // the cluster addresses
	SecretFile string
}

// NewCluster prepares a cluster with nodeCount free addresses.
func NewCluster(t testing.TB, nodeCount int) Cluster {
	t.Helper()

	shared := Cluster{SecretFile: filepath.Join(t.TempDir(), "secret")}
	// The clusters recorded in e2e/compat have this secret.
	if err := os.WriteFile(shared.SecretFile, []byte("not a secret, only a test"), 0o600); err != nil {
		t.Fatal(err)
	}

	for range nodeCount {
		shared.Peers = append(shared.Peers, FreeAddress(t))
	}
	return shared
}

// Flags returns the flags of the node at a cluster address, followed by more.
func (c Cluster) Flags(address string, more ...string) []string {
	flags := []string{
		"-cluster", strings.Join(c.Peers, ","),
		"-cluster-listen", address,
		"-cluster-secret-file", c.SecretFile,
	}
	return append(flags, more...)
}

// AwaitLeader waits until each of these nodes reports that all of them are healthy voters, and returns their leader. Followers may
// not have applied the last few records: an idle leader tells them of its last commit only after one or two election timeouts.
func AwaitLeader(t testing.TB, nodes ...*Process) (leader *Process) {
	t.Helper()

	Await(t, "a healthy cluster", func() error {
		leader = nil
		for _, node := range nodes {
			var status cluster.Status
			if err := node.GetJSON(cluster.StatusPath, &status); err != nil {
				return err
			}

			healthy := 0
			for _, member := range status.Members {
				const lagLimit = 10
				caughtUp := member.LSN > 0 && member.Lag < lagLimit
				working := member.Reachable && member.Error == ""
				if member.Voter && working && caughtUp {
					healthy++
				}
			}

			if status.Leader == "" || healthy != len(nodes) {
				return fmt.Errorf("%s reports %+v", node.HTTP, status)
			}
			if status.Role == "leader" {
				leader = node
			}
		}

		if leader == nil {
			return errors.New("no node leads")
		}
		return nil
	})
	return leader
}

// GetJSON gets a path from the HTTP port and decodes the response. It times out after 3 s, so it can poll a server
// that may be frozen or partitioned.
func (p *Process) GetJSON(path string, response any) error {
	client := p.httpClient(p.Dial)
	client.Timeout = 3 * time.Second

	res, err := client.Get(p.URL(path))
	if err != nil {
		return err
	}
	defer res.Body.Close()

	if res.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(res.Body)
		return fmt.Errorf("%s: %s", res.Status, body)
	}
	return json.NewDecoder(res.Body).Decode(response)
}
