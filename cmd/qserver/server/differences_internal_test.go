package server

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/access/authority"
	"qserver/cmd/qserver/config"
	"qserver/replication/cluster"
)

func TestSharedCAsAreThoseInUse(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	oldCA, oldKey, err := authority.Generate()
	check(err)
	newCA, newKey, err := authority.Generate()
	check(err)

	dir := t.TempDir()
	caFile, keyFile := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "key.pem")
	check(os.WriteFile(caFile, oldCA, 0o600))
	check(os.WriteFile(keyFile, oldKey, 0o600))
	cfg, err := config.Parse([]string{
		"-data", filepath.Join(dir, "data"), "-tls-issuer-cert", caFile, "-tls-issuer-key", keyFile, "-tls-ca", caFile,
	}, nil)
	check(err)
	s, err := New(cfg, Options{})
	check(err)

	for _, step := range []struct {
		name                      string
		certs, key                []byte
		sameIssuer, sameClientCAs bool // as before the step
	}{
		{"both are trusted", slices.Concat(newCA, oldCA), oldKey, true, false},
		{"another order", slices.Concat(oldCA, []byte("# new\n"), newCA, oldCA), oldKey, true, true},
		{"a failed reload", []byte("invalid"), newKey, true, true},
		{"the new one issues", slices.Concat(newCA, oldCA), newKey, false, true},
		{"the old one is removed", newCA, newKey, true, false},
	} {
		before := s.currentShared().Secrets
		check(os.WriteFile(caFile, step.certs, 0o600))
		check(os.WriteFile(keyFile, step.key, 0o600))
		reloadErr := s.Reload()

		after := s.currentShared().Secrets
		wantSame := map[string]bool{cluster.SharedCA: step.sameIssuer, cluster.SharedClientCAs: step.sameClientCAs}
		for name, want := range wantSame {
			if got := bytes.Equal(before[name], after[name]); got != want {
				t.Errorf("%s (%v): %s is unchanged: got %v, want %v", step.name, reloadErr, name, got, want)
			}
		}
	}
}
