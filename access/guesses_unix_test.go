//go:build unix

package access

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"qserver/e2e/support/testmode"
)

// used is how much time of the cores this process has had. A busy machine does not change it.
func used(t testing.TB) time.Duration {
	t.Helper()
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		t.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

func TestWrongPasswordIsRefusedAtAnyHashCost(t *testing.T) {
	testWrongPasswordTakesAsLongAsUnknownUser(t)
}

// A wrong password takes as long as a name that nobody has, whatever the cost of the user's own hash: the time would tell who exists.
func BenchmarkTargetWrongPasswordTakesAsLongAsUnknownUser(b *testing.B) {
	for b.Loop() {
		testWrongPasswordTakesAsLongAsUnknownUser(b)
	}
}

func testWrongPasswordTakesAsLongAsUnknownUser(t testing.TB) {
	const costly = 6 // two more than the least, and quick enough with the race detector
	path := filepath.Join(t.TempDir(), "users")
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), costly)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, fmt.Appendf(nil, "cheap:%s\ncostly:%s\n", hashed(t, "secret"), hash), 0o600); err != nil {
		t.Fatal(err)
	}
	a, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	rounds := 1
	if _, timed := t.(*testing.B); timed {
		rounds = 7
	}
	fastest := map[string]time.Duration{}
	for range rounds {
		for _, user := range []string{"cheap", "costly", "nobody"} {
			start := used(t)
			if (passwords{a}).Verify(t.Context(), user, "wrong") {
				t.Fatalf("%s: a wrong password is taken", user)
			}
			if took := used(t) - start; fastest[user] == 0 || took < fastest[user] {
				fastest[user] = took
			}
			a.hashSlots <- struct{}{} // the pause after a wrong one is over
			<-a.hashSlots
		}
	}
	for _, user := range []string{"cheap", "costly"} {
		testmode.Target(t, "a wrong password of "+user, fastest[user], 2*fastest["nobody"])
		testmode.Target(t, "an unknown user, compared with "+user+",", fastest["nobody"], 2*fastest[user])
	}
}
