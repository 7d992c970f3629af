package storage

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"qserver/storage/queue"
)

// ErrVersionChanged is returned by ReplaceVersion if the job is no longer as its caller has read it.
var ErrVersionChanged = errors.New("the job with this key has changed, or no longer waits: read it again")

// MaxVersionedBody is the size of the largest body that has a version.
const MaxVersionedBody = 64 << 10

// Version identifies the content of a message for Session.ReplaceVersion. The ID alone does not, because a replacement
// may keep it. The result is "" for a message without a job key, or whose body is truncated or exceeds 64 KiB.
func (m *Message) Version() string {
	if m.Key == "" || m.Size != len(m.Body) || m.Size > MaxVersionedBody {
		return ""
	}

	hash := sha256.New()
	fmt.Fprintf(hash, "%d %d %d %d %q %q ", m.Flags, m.Priority, m.Expires.UnixMilli(), m.Lease, m.GroupLimit, m.Trace)
	hash.Write(m.Body)
	return fmt.Sprintf("%d-%.12x", m.ID, hash.Sum(nil))
}

// edit is a running call of ReplaceVersion, which reads its message without the index lock. That lock guards outdated.
type edit struct {
	id       uint64
	outdated bool // the message has been overwritten since the call began
}

// ReplaceVersion is like Enqueue, but stores req only if the newest job with its key is waiting, has this
// Message.Version, and is in req's group, if any. Otherwise it returns ErrVersionChanged. It may run a checkpoint.
func (sess *Session) ReplaceVersion(name []byte, version string, req PutRequest) (id uint64, err error) {
	s := sess.store
	idText, _, _ := strings.Cut(version, "-")
	oldID, err := strconv.ParseUint(idText, 10, 64)
	if err != nil || req.Key == "" || req.Mode == PutAdd {
		return 0, fmt.Errorf("%w: a replacement needs a message's version and key, and cannot be unique", ErrBadOption)
	}

	// The read shows the changes that were staged before this point, and req.edit notes all later ones.
	req.edit = s.beginEdit(oldID)
	defer s.endEdit(req.edit)

	sess.notifyWillBlock()
	if err := s.writeAndApplyStaged(); err != nil {
		return 0, err
	}

	var old Message
	if req.Group == "" {
		old, err = s.Message(name, oldID, MaxVersionedBody)
	} else {
		old, err = s.MessageInGroup(name, req.Group, oldID, MaxVersionedBody)
	}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return 0, err
	}
	if old.Version() != version {
		return 0, ErrVersionChanged
	}

	return sess.Enqueue(name, req)
}

func (s *Store) beginEdit(id uint64) *edit {
	s.lockIndex()
	defer s.unlockIndex()

	begun := &edit{id: id}
	s.edits = append(s.edits, begun)
	return begun
}

func (s *Store) endEdit(ended *edit) {
	s.lockIndex()
	defer s.unlockIndex()
	s.edits = slices.DeleteFunc(s.edits, func(e *edit) bool { return e == ended })
}

// outdateEditsLocked notes that the message with this ID is being overwritten.
func (s *Store) outdateEditsLocked(id uint64) {
	for _, e := range s.edits {
		if e.id == id {
			e.outdated = true
		}
	}
}

// appliesToLocked reports whether waiting, the job that would be replaced, is the newest and is still as e has read it.
func (e *edit) appliesToLocked(ix *queue.Index, waiting queue.Keyed) bool {
	return !e.outdated && waiting.Message != nil && waiting.ID == e.id && !ix.HasNewer(waiting)
}
