//go:build e2e

package system

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"qserver/admin/api"
	"qserver/e2e/support/openapi"
	"qserver/replication"
)

// TestRolesDescribed holds the answers of a master and its slave against the description of the API.
func TestRolesDescribed(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("0123456789abcdef"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, _, master, slave := masterAndSlave(t, "-repl-secret-file", secret, "-min-slaves", "1")
	d := openapi.Read(t, api.Description)
	ask := func(want int, admin, method, target string) {
		t.Helper()
		c := replication.Client{Address: admin, Secret: []byte("0123456789abcdef")}
		answer, err := c.Open(t.Context(), method, target, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		body := make([]byte, 64<<10)
		n, _ := answer.Body.Read(body)
		if answer.StatusCode != want {
			t.Errorf("%s %s: %s %s, want %d", method, target, answer.Status, body[:n], want)
		}
		d.Check(method, target, answer.StatusCode, answer.Header.Get("Content-Type"), body[:n])
	}
	ask(200, master, http.MethodGet, replication.StatusPath)
	ask(200, slave, http.MethodGet, replication.StatusPath)
	ask(409, master, http.MethodPost, replication.PromotePath)
	ask(200, master, http.MethodPost, replication.FollowPath+"?master="+slave) // hands over
}
