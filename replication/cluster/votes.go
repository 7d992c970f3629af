package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"qserver/storage/datadir"
	"qserver/storage/ulog"
)

// votes implements raft.StableStore. It durably stores the current term and this node's last vote.
//
// The file has two halves, and every change is written and fsynced to one and then the other. One half therefore
// survives a crash during a write, or later corruption of the other. Both are allocated when the file is created, so a
// node can vote even on a full disk.
type votes struct {
	onFailure func(error) // called when a vote cannot be stored; returns once the node is disconnected from all others

	mu      sync.Mutex // guards the fields below, and is held during writes, for which Raft's responses wait
	file    ulog.File
	current ballot
}

// ballot is the content of one half of the file.
type ballot struct {
	Number   uint64 `json:"Number"` // counts the writes; the intact half with the higher number applies
	Term     uint64 `json:"Term"`
	VoteTerm uint64 `json:"VoteTerm"`
	Vote     []byte `json:"Vote"` // the candidate that this node voted for in VoteTerm
}

const ballotLen = 1024

// openVotes opens the votes file. If fresh is set, the node has never voted, and a missing file is created. Otherwise a
// missing file counts as corruption.
func openVotes(clusterFiles files, fresh bool, onFailure func(error)) (*votes, error) {
	voteStore, err := readVotes(clusterFiles, os.O_RDWR)
	if errors.Is(err, errNoVotes) && fresh {
		voteStore = &votes{onFailure: onFailure}
		return voteStore, voteStore.create(clusterFiles, filepath.Join(clusterFiles.dir, votesFile))
	}
	if err != nil {
		return nil, err
	}

	voteStore.onFailure = onFailure
	return voteStore, nil
}

var errNoVotes = fmt.Errorf("%w: it is missing", datadir.ErrCorrupt)

// readVotes loads the node's Raft term and last vote from their file, which it opens with the given os.OpenFile flag.
// The caller must close the result.
func readVotes(clusterFiles files, flag int) (*votes, error) {
	path := filepath.Join(clusterFiles.dir, votesFile)
	file, err := clusterFiles.fs.OpenFile(path, flag)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", path, errNoVotes)
	}
	if err != nil {
		return nil, err
	}

	// A ballot is a term and a vote. The file holds two, written in turn, so that one survives a torn write.
	content := make([]byte, 2*ballotLen)
	if bytesRead, err := file.ReadAt(content, 0); bytesRead < len(content) {
		if errors.Is(err, io.EOF) {
			err = errFileCorrupt
		}
		return nil, errors.Join(fmt.Errorf("read %s: %w", path, err), file.Close())
	}

	newest, ok := newestBallot(content)
	if !ok {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, errFileCorrupt), file.Close())
	}

	return &votes{file: file, current: newest}, nil
}

// newestBallot decodes the later of the intact halves of the votes file. ok is false if neither is intact.
func newestBallot(content []byte) (newest ballot, ok bool) {
	// The file holds two copies, so that one survives a crash during a write. Number counts the writes, from 1.
	for _, half := range [][]byte{content[:ballotLen], content[ballotLen:]} {
		var found ballot
		intact := decodeChecksummed(half, &found)
		if intact && found.Number > newest.Number {
			newest = found
		}
	}

	return newest, newest.Number > 0
}

// create atomically creates the file that stores the node's term and vote, and leaves it open. It writes both of the
// file's copies now, so that later votes need no free disk space.
func (v *votes) create(clusterFiles files, path string) (err error) {
	tempPath := path + tempSuffix
	v.file, err = clusterFiles.fs.OpenFile(tempPath, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}

	abort := func(cause error) error {
		return errors.Join(fmt.Errorf("write %s: %w", path, cause), v.file.Close())
	}

	if err := v.writeBothCopies(); err != nil {
		return abort(err)
	}

	if err := clusterFiles.fs.Rename(tempPath, path); err != nil {
		return abort(err)
	}

	return clusterFiles.fs.SyncDir(clusterFiles.dir)
}

// writeOlderCopy overwrites the older half of the file with v.current, and fsyncs it. The caller holds v.mu, unless v
// is not shared yet.
func (v *votes) writeOlderCopy() error {
	v.current.Number++
	encoded, err := encodeChecksummed(&v.current)
	if err != nil {
		return err
	}
	if len(encoded) > ballotLen {
		return fmt.Errorf("a vote of %d bytes is too long", len(encoded))
	}

	// Pad with zeros to fill one half. Even numbers go to the first half, and odd ones to the second.
	encoded = append(encoded, make([]byte, ballotLen-len(encoded))...)
	offset := int64(v.current.Number%2) * ballotLen
	if _, err := v.file.WriteAt(encoded, offset); err != nil {
		return err
	}

	return v.file.Sync()
}

// persist saves the current term and vote. The file holds two copies, which are overwritten in turn, so that one
// survives a crash. The caller holds v.mu.
//
// It always returns nil, because Raft panics if it cannot save its term. Instead, v.onFailure starts an orderly
// shutdown, and ensures that no other node learns of the vote.
func (v *votes) persist() error {
	if err := v.writeBothCopies(); err != nil {
		v.onFailure(err)
	}
	return nil
}

// writeBothCopies overwrites both halves of the file with v.current, one after the other. The caller holds v.mu, unless
// v is not shared yet.
func (v *votes) writeBothCopies() error {
	if err := v.writeOlderCopy(); err != nil {
		return err
	}
	return v.writeOlderCopy()
}

// setFirstTerm durably stores the term in which a cluster is created. Unlike SetUint64, it returns a disk error.
func (v *votes) setFirstTerm(term uint64) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	v.current.Term = term
	return v.writeBothCopies()
}

func (v *votes) close() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.file.Close()
}

// The keys under which Raft stores its values.
const (
	keyTerm     = "CurrentTerm"
	keyVoteTerm = "LastVoteTerm"
	keyVote     = "LastVoteCand"
)

// Set durably stores the candidate that this node has voted for, together with the vote's term from SetUint64.
func (v *votes) Set(key, value []byte) error {
	if string(key) != keyVote {
		return fmt.Errorf("unknown key %q", key)
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	v.current.Vote = bytes.Clone(value)
	return v.persist()
}

// SetUint64 durably stores the current term. The term of a vote stays in memory until Set writes it with the candidate,
// because a crash between two writes would leave an old vote in a new term.
func (v *votes) SetUint64(key []byte, term uint64) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	switch string(key) {
	case keyTerm:
		if term < v.current.Term {
			// A term must never decrease, or the node would accept entries from a leader that it has voted to replace.
			// Stop the node instead of returning an error, on which Raft would panic.
			// The one known cause is a race between heartbeats and votes, which type inbox prevents.
			v.onFailure(fmt.Errorf("the term fell from %d to %d", v.current.Term, term))
			return nil
		}

		v.current.Term = term
		return v.persist()

	case keyVoteTerm:
		v.current.VoteTerm = term
		v.current.Vote = nil
		return nil
	}

	return fmt.Errorf("unknown key %q", key)
}

// errNoValue reports a missing value. Raft recognizes it by its text, which must not change.
var errNoValue = errors.New("not found")

// Get returns the candidate that this node last voted for, or errNoValue.
func (v *votes) Get(key []byte) ([]byte, error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if string(key) != keyVote || v.current.Vote == nil {
		return nil, errNoValue
	}
	return v.current.Vote, nil
}

// GetUint64 returns the current term or the term of the last vote, depending on key, or errNoValue if it is not set.
func (v *votes) GetUint64(key []byte) (uint64, error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	var term uint64
	switch string(key) {
	case keyTerm:
		term = v.current.Term
	case keyVoteTerm:
		term = v.current.VoteTerm
	}

	if term == 0 {
		return 0, errNoValue
	}
	return term, nil
}

var _ raft.StableStore = (*votes)(nil)
