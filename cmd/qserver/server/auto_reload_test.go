package server

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/access/authority"
	"qserver/access/revisions"
	"qserver/cmd/qserver/config"
)

// secretVolume is a directory that changes as the kubelet changes a mounted Secret.
type secretVolume struct {
	t     *testing.T
	dir   string
	files map[string][]byte
}

func newSecretVolume(t *testing.T, users []byte) *secretVolume {
	v := &secretVolume{t: t, dir: t.TempDir(), files: newIssuer(t)}
	v.update(map[string][]byte{"users": users})
	for name := range v.files {
		v.check(os.Symlink(filepath.Join("..data", name), v.path(name)))
	}
	return v
}

func (v *secretVolume) path(name string) string { return filepath.Join(v.dir, name) }

func (v *secretVolume) check(err error) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
}

// update writes all files to a new directory, and switches the link ..data to it.
func (v *secretVolume) update(changed map[string][]byte) {
	maps.Copy(v.files, changed)
	next, err := os.MkdirTemp(v.dir, "..version")
	v.check(err)
	for name, content := range v.files {
		v.check(os.WriteFile(filepath.Join(next, name), content, 0o600))
	}

	old, _ := os.Readlink(v.path("..data"))
	v.check(os.Symlink(next, v.path("..data_tmp")))
	v.check(os.Rename(v.path("..data_tmp"), v.path("..data")))
	v.check(os.RemoveAll(old))
}

// watch returns a server that has read the volume, and that watches it without serving clients.
func (v *secretVolume) watch(flags ...string) *Server {
	cfg, err := config.Parse(append(flags, "-data", v.t.TempDir(), "-auth-file", v.path("users"),
		"-tls-issuer-cert", v.path("ca.pem"), "-tls-issuer-key", v.path("ca-key.pem")), nil)
	v.check(err)
	s, err := New(cfg, Options{})
	v.check(err)

	go s.watchCredentials(v.t.Context())
	return s
}

func newIssuer(t *testing.T) map[string][]byte {
	cert, key, err := authority.Generate()
	if err != nil {
		t.Fatal(err)
	}
	return map[string][]byte{"ca.pem": cert, "ca-key.pem": key}
}

// onlyUser returns an auth file with one user.
func onlyUser(name string) []byte {
	_, hash := access.NewToken()
	return []byte(name + ":" + hash + "\n")
}

// wantAfterPolls lets the files settle, and checks the server's only user and whether its last reload failed.
func wantAfterPolls(t *testing.T, s *Server, user string, failed bool) {
	t.Helper()
	time.Sleep(3 * time.Second)
	synctest.Wait()

	if _, exists := s.credentials.accounts.User(user); !exists || (s.reloadFailure() != nil) != failed {
		t.Fatalf("%s exists: %t, reload error: %v; want the user, and an error: %t", user, exists, s.reloadFailure(), failed)
	}
}

func TestAutoReloadCanBeTurnedOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		s := v.watch("-auto-reload=off")

		v.update(map[string][]byte{"users": onlyUser("bob")})
		wantAfterPolls(t, s, "ann", false)
	})
}

func TestAutoReloadOfUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		s := v.watch()

		v.update(map[string][]byte{"users": onlyUser("bob")}) // before the first poll
		wantAfterPolls(t, s, "bob", false)

		leaf := s.credentials.certificates.leaf()
		v.update(nil)
		wantAfterPolls(t, s, "bob", false)
		if s.credentials.certificates.leaf() != leaf {
			t.Error("the server reloaded unchanged files")
		}

		v.update(map[string][]byte{"users": []byte("invalid\n")})
		wantAfterPolls(t, s, "bob", true)

		v.update(map[string][]byte{"users": onlyUser("eve")})
		v.check(os.Rename(v.path("users"), v.path("away")))
		wantAfterPolls(t, s, "bob", true)

		v.check(os.Rename(v.path("away"), v.path("users")))
		wantAfterPolls(t, s, "eve", false)
	})
}

func TestAutoReloadRetriesAFailureThatNoPollSaw(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		s := v.watch()

		v.check(os.Rename(v.path("users"), v.path("away")))
		s.Reload()
		v.check(os.Rename(v.path("away"), v.path("users")))
		wantAfterPolls(t, s, "ann", false)

		failure := errors.New("a cause that the files do not show")
		s.reloadErr.Store(&failure)
		wantAfterPolls(t, s, "ann", true)

		time.Sleep(autoReloadRetry)
		wantAfterPolls(t, s, "ann", false)
	})
}

func TestAutoReloadOfACertificateWhoseKeyIsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		s := v.watch()
		certs, issuer := s.credentials.certificates, newIssuer(t)
		old := certs.leaf()

		v.update(map[string][]byte{"ca.pem": issuer["ca.pem"]})
		wantAfterPolls(t, s, "ann", true)
		if certs.leaf() != old {
			t.Error("a certificate without its key replaced the old one")
		}

		v.update(issuer)
		wantAfterPolls(t, s, "ann", false)
		if string(certs.leaf().AuthorityKeyId) == string(old.AuthorityKeyId) {
			t.Error("the certificate is still from the old CA")
		}
	})
}

func TestAutoReloadRefusesAnOutdatedSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, revisions.History{1}.Stamp(onlyUser("ann")))
		outdated := maps.Clone(v.files)
		s := v.watch()

		current := newIssuer(t)
		current["users"] = revisions.History{1, 2}.Stamp(onlyUser("bob"))
		v.update(current)
		wantAfterPolls(t, s, "bob", false)
		leaf := s.credentials.certificates.leaf()

		v.update(outdated)
		wantAfterPolls(t, s, "bob", true)
		if s.credentials.certificates.leaf() != leaf {
			t.Error("the outdated CA is in use")
		}
		if err := s.publicReloadFailure(); !errors.Is(err, errOutdatedUsers) ||
			!strings.Contains(reloadProblem("q1", err.Error()).Advice, "qserver init") {
			t.Errorf("the status has the error %v, want outdated users and their cure", err)
		}

		v.update(current)
		wantAfterPolls(t, s, "bob", false)
	})
}

func TestAutoReloadWaitsForAFileThatIsBeingWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		s := v.watch()

		for range 10 { // a line that is cut after its hash would give full access
			v.update(map[string][]byte{"users": onlyUser("cut")})
			time.Sleep(1900 * time.Millisecond)
			if _, exists := s.credentials.accounts.User("cut"); exists {
				t.Fatal("the server has loaded a file that was not two seconds old")
			}
		}

		v.update(map[string][]byte{"users": onlyUser("bob")})
		wantAfterPolls(t, s, "bob", false)
	})
}

func TestAutoReloadLeavesAPipeAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, onlyUser("ann"))
		reader, writer, err := os.Pipe()
		v.check(err)
		defer reader.Close()
		writer.Write(v.files["ca.pem"])
		writer.Close()
		s := v.watch("-admin-ca", fmt.Sprint("/dev/fd/", reader.Fd()))

		v.update(map[string][]byte{"users": onlyUser("bob")})
		wantAfterPolls(t, s, "bob", false)
	})
}

func TestOnlyNewerUsersAreOffered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newSecretVolume(t, revisions.History{1, 3}.Stamp(onlyUser("ann")))
		s := v.watch()
		wantOffered := func(want bool, theirs ...int64) {
			t.Helper()
			if got := s.usersNewerThan(theirs) != nil; got != want {
				t.Errorf("revisions [1 3] are offered to a node with %v: %t, want %t", theirs, got, want)
			}
		}

		wantOffered(true, 1)
		wantOffered(false)
		wantOffered(false, 1, 3)
		wantOffered(false, 1, 3, 4)
		wantOffered(false, 5)    // a new setup directory
		wantOffered(false, 1, 4) // either may be from an outdated copy of the directory

		v.update(map[string][]byte{"users": revisions.History{1, 4}.Stamp(onlyUser("bob"))})
		wantAfterPolls(t, s, "ann", true)
		wantOffered(true, 1, 4)
	})
}
