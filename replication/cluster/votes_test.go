package cluster

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"qserver/e2e/support/faultfs"
)

// TestVotesSurviveCrashes votes in several terms, and loses power at each operation: whatever raft was told is kept, is kept.
func TestVotesSurviveCrashes(t *testing.T) {
	fs := faultfs.New()
	f := files{fs, "/cluster"}
	v, err := openVotes(f, true, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	fs.SetSpace(0) // a full disk does not keep a server from voting
	type promise struct {
		op         int // from which on it holds
		term, vote uint64
	}
	promises := []promise{{op: fs.Len()}}
	for term := uint64(1); term < 6; term++ {
		v.SetUint64([]byte(keyTerm), term)
		promises = append(promises, promise{fs.Len(), term, term - 1})
		v.SetUint64([]byte(keyVoteTerm), term)
		v.Set([]byte(keyVote), fmt.Appendf(nil, "server%d", term))
		promises = append(promises, promise{fs.Len(), term, term})
	}
	for c := fs.Replay(); c.Next(); {
		want := promise{op: -1}
		for _, p := range promises {
			if p.op <= c.N() {
				want = p
			}
		}
		for _, policy := range faultfs.Policies() {
			after, err := openVotes(files{c.Crash(policy, uint64(c.N())), "/cluster"}, want.op < 0, nil)
			if err != nil {
				t.Fatalf("operation %d: %v", c.N(), err)
			}
			term, _ := after.GetUint64([]byte(keyTerm))
			vote, _ := after.GetUint64([]byte(keyVoteTerm))
			if term < want.term || vote < want.vote {
				t.Fatalf("operation %d, %v: got term %d and a vote in %d, want %d and %d", c.N(), policy, term, vote, want.term, want.vote)
			}
			if name, _ := after.Get([]byte(keyVote)); vote > 0 && string(name) != fmt.Sprint("server", vote) {
				t.Fatalf("operation %d, %v: got a vote for %q in term %d", c.N(), policy, name, vote)
			}
		}
	}
}

// TestVoteNotWritten shows that a vote that is not on disk ends the server.
func TestVoteNotWritten(t *testing.T) {
	fs := faultfs.New()
	var failure error
	v, err := openVotes(files{fs, "/cluster"}, true, func(err error) { failure = err })
	if err != nil {
		t.Fatal(err)
	}
	fs.Inject(func(faultfs.Op) error { return syscall.EIO })
	if err := v.SetUint64([]byte(keyTerm), 7); err != nil || !errors.Is(failure, syscall.EIO) {
		t.Errorf("got %v and the failure %v, want EIO as the failure", err, failure)
	}
}

// A node whose term falls must stop. A stored term below that of the log would also make the next start refuse its files.
func TestStoredTermNeverFalls(t *testing.T) {
	f, stopped := files{faultfs.New(), "/cluster"}, false
	v, err := openVotes(f, true, func(error) { stopped = true })
	if err != nil {
		t.Fatal(err)
	}
	v.SetUint64([]byte(keyTerm), 6)
	v.SetUint64([]byte(keyTerm), 5)
	if v, err = openVotes(f, false, nil); err != nil {
		t.Fatal(err)
	}
	if term, _ := v.GetUint64([]byte(keyTerm)); term != 6 || !stopped {
		t.Errorf("got term %d, stopped %v; want 6 and true", term, stopped)
	}
}
