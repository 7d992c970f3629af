package storage

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"qserver/internal/bulk"
	"qserver/storage/checkpoint"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// ErrVersionChanged is returned by ReplaceVersion if the job is no longer as its caller has read it.
var ErrVersionChanged = errors.New("the job has changed, is running or has gone, or a newer job has its key: read it again")

// MaxVersionedBody is the size of the largest body that has a version.
const MaxVersionedBody = 64 << 10

// Version identifies the content of a message for Session.ReplaceVersion. The ID alone does not, because a replacement
// may keep it. The result is "" for a message whose body is truncated or exceeds 64 KiB.
func (m *Message) Version() string {
	if m.Size != len(m.Body) || m.Size > MaxVersionedBody {
		return ""
	}

	hash := sha256.New()
	fmt.Fprintf(hash, "%d %d %d %d %q %q ", m.Flags, m.Priority, m.Expires.UnixMilli(), m.Lease, m.GroupLimit, m.Trace)
	hash.Write(m.Body)
	return fmt.Sprintf("%d-%.12x", m.ID, hash.Sum(nil))
}

// ReplaceVersion is like Enqueue, but stores req in place of the message that has this Message.Version, and is in req's
// group, if any. If that message has changed, is reserved or has gone, or if a newer job has its key, it changes
// nothing and returns ErrVersionChanged. It may run a checkpoint.
//
// If req has a job key, the message must be waiting with that key. Otherwise req is an edit, of which only the body
// and the dedup ID count: the new job has all other options of the message, which may also be a dead letter. An edit
// of a message that waits in an ordered group is refused with ErrBadOption.
func (sess *Session) ReplaceVersion(name []byte, version string, req PutRequest) (id uint64, err error) {
	s := sess.store
	idText, _, _ := strings.Cut(version, "-")
	oldID, err := strconv.ParseUint(idText, 10, 64)
	if err != nil || req.Mode == PutAdd || req.Join.Name != "" || req.Retry {
		return 0, fmt.Errorf("%w: a replacement needs a message's version, and cannot be unique or join a batch", ErrBadOption)
	}
	if err := s.checkMessage(name, &req); err != nil {
		return 0, err
	}
	if req.Body == nil { // to the index, nil means that the body is only on disk
		req.Body = []byte{}
	}
	checksum := bulk.UpdateCRC(0, castagnoli, req.Body)

	sess.notifyWillBlock()
	r := replacement{name: name, version: version, req: req, isEdit: req.Key == ""}
	if err := s.readOriginal(&r, oldID); err != nil {
		return 0, err
	}

	r.rows, err = s.lockAndRefreshRows(r.query, r.rows, r.tree, func([]queue.Row) (err error) {
		r.now, r.duplicate, r.keyHolder, err = sess.lockAndFindConflicts(name, &r.req)
		return err
	})
	if err != nil {
		return 0, err
	}
	defer s.unlockIndex()

	sess.confirmReadOnCommitLocked() // a refusal or a duplicate may rest on other sessions' uncommitted records
	if r.duplicate {
		s.admission.deduplicated.Add(1)
		return 0, nil
	}
	return sess.replaceLocked(&r, checksum)
}

// replacement is a running call of ReplaceVersion.
type replacement struct {
	name    []byte
	version string
	req     PutRequest
	isEdit  bool

	// What readOriginal has found in the tree.
	rows  []queue.Row // the original, or none
	query checkpoint.LaneRange
	tree  treeVersion

	// The results of lockAndFindConflicts.
	now       int64
	duplicate bool
	keyHolder queue.Keyed
}

// readOriginal reads the message with this ID from the tree, and gives an edit its job key. A missing message is no
// error yet, because the request may be a duplicate. The index must not be locked.
func (s *Store) readOriginal(r *replacement, id uint64) error {
	queueNum, err := s.checkpointForSearch(r.name, queue.LaneReady)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	readyRange := checkpoint.AllOrders
	if r.req.Group != "" {
		readyRange = keyRangeOfGroup(queue.HashGroup(r.req.Group))
	}

	s.searchMu.Lock()
	defer s.searchMu.Unlock()

	s.indexMu.Lock()
	r.tree = s.treeVersionLocked()
	s.indexMu.Unlock()

	row, lane, found, err := s.checkpointer.file.Find(queueNum, id, MaxVersionedBody, readyRange)
	if err != nil {
		return s.noteFailedRead(err)
	}
	if !found {
		return nil
	}

	r.rows = []queue.Row{row}
	r.query = checkpoint.LaneRange{Queue: queueNum, Lane: lane, Cut: MaxVersionedBody}
	if r.isEdit {
		r.req.Key = optionalFieldsOf(&row).Key
	}
	if r.isEdit && lane == queue.LaneDead {
		r.req.Mode = PutAdd // so that a running job counts as a holder of the key
	}
	return nil
}

// currentOriginalLocked returns the message that r replaces, and its entry in the index, which is empty for a dead
// letter. ok is false if r no longer applies to it.
func (s *Store) currentOriginalLocked(r *replacement, q *queue.Queue) (original Message, live queue.Keyed, ok bool) {
	if len(r.rows) == 0 || q == nil || q.Num != r.query.Queue {
		return original, live, false
	}

	row := &r.rows[0]
	lane, ok := s.ix.LaneNow(q, r.query.Lane, row)
	original = messageOf(stateOf(lane), row)
	inGroup := r.req.Group == "" || r.req.Group == original.GroupName
	if !ok || !inGroup || original.Key != r.req.Key || original.Version() != r.version {
		return original, live, false
	}

	// The replacement becomes the newest job with its key, so no other may be newer than the original.
	if original.State == Dead {
		original.Expires = time.Time{} // as in a redrive
		return original, live, r.isEdit && r.keyHolder.Message == nil
	}
	if original.Key != "" {
		isHolder := r.keyHolder.Message != nil && r.keyHolder.ID == original.ID
		if !isHolder || s.ix.HasNewer(r.keyHolder) {
			return original, live, false
		}
	}

	live.Message = s.ix.LoadLive(q, r.query.Lane, row) // nil if its body is newer than the row
	return original, live, live.Message != nil
}

// replaceLocked stages the records of r, unless it no longer applies or the queue refuses it.
func (sess *Session) replaceLocked(r *replacement, checksum uint32) (id uint64, err error) {
	s, req := sess.store, &r.req
	q := s.existingQueueLocked(r.name)
	original, live, ok := s.currentOriginalLocked(r, q)
	if !ok {
		return 0, ErrVersionChanged
	}

	rules, dedupWindow := s.applyDefaultsLocked(r.name, req, r.now)
	if r.isEdit {
		if original.BatchResult != nil || s.ix.BatchByID(original.BatchID) != nil {
			return 0, fmt.Errorf("%w: a callback, or a member of an unfinished batch, cannot be edited", ErrBadOption)
		}
		if live.Message != nil && s.ix.GroupLimitOf(live.Message) == settings.GroupOrdered {
			return 0, fmt.Errorf("%w: a job that waits in an ordered group cannot be edited, "+
				"because later jobs would overtake it", ErrBadOption)
		}
		req.takeOptionsOf(&original)
	}
	if req.expired(r.now) {
		return 0, ErrVersionChanged
	}

	if err := checkGroup(req); err != nil {
		return 0, err
	}
	if err := req.checkDelay(r.now); err != nil {
		return 0, err
	}
	if admitted, err := sess.admitKeyedLocked(r.name, req, rules, r.now, false /* duplicate */, live); !admitted {
		return 0, err
	}

	msg := s.newMessageLocked(req, checksum, r.now)
	dedupUntil := r.now + dedupWindow.Milliseconds()
	if live.Message != nil && req.Key != "" {
		return sess.storeLocked(q, req, msg, live, dedupUntil), nil
	}

	if live.Message != nil {
		sess.stageInPlaceOfLocked(q, req, msg, live, dedupUntil)
		return msg.ID, nil
	}

	// The original is a dead letter. In this order, a crash between the two records loses neither job.
	req.replaces = original.ID
	sess.stageEnqueueLocked(q, req, msg, dedupUntil)
	if op, ok := s.ix.ProposeDiscard(q, queue.LaneDead, &r.rows[0], queue.Deleted); ok {
		op.Fate, op.Counterpart = queue.FateReplaced, msg.ID
		sess.stageLocked(&op, nil)
		sess.awaitOnCommitLocked(op.LSN)
	}
	return msg.ID, nil
}

// takeOptionsOf gives p all options of msg in place of its own.
func (p *PutRequest) takeOptionsOf(msg *Message) {
	*p = PutRequest{
		Body:       p.Body,
		Dedup:      p.Dedup,
		Flags:      msg.Flags,
		Priority:   msg.Priority,
		Expire:     msg.Expires,
		Lease:      msg.Lease,
		Trace:      msg.Trace,
		Group:      msg.GroupName,
		GroupLimit: msg.GroupLimit,
		Key:        msg.Key,

		DeleteAtExpiry: msg.DeleteAtExpiry,
	}
	if !msg.Due.IsZero() {
		p.DueMS = msg.Due.UnixMilli()
	}
}
