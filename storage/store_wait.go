package storage

import (
	"strings"

	"qserver/jobs/storewait"
)

// storeWaitShare limits the workers' hints to this fraction of Options.Memory.
const storeWaitShare = 32

// SetStoreWait records that the session's worker takes no jobs from a queue, which need not exist, because it waits for
// a store of its application. store is "database", "redis" or "results". Any other value withdraws the hint.
//
// A hint ends after 90 seconds unless it is repeated, when the session closes, or when this server stops leading. It is
// dropped if there are too many.
func (sess *Session) SetStoreWait(queueName []byte, store string) {
	s := sess.store
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if !storewait.IsStore(store) {
		s.ix.StoreWaits().Withdraw(sess, string(queueName))
		return
	}
	if sess.closed || s.checkAcceptsChangesLocked() != nil {
		return
	}

	now, mono := s.clock()
	hint := storewait.Hint{Queue: string(queueName), Store: strings.Clone(store), Since: timeFromUnixMilli(now)}
	if client := sess.holder.Client; client != nil {
		hint.Worker = storewait.Worker{Address: client.Address, User: client.User, Name: client.Name}
	}
	s.ix.StoreWaits().Set(sess, hint, mono, s.opts.Memory/storeWaitShare)
}

// StoreWaits returns the current hints of all sessions: see Session.SetStoreWait.
func (s *Store) StoreWaits() []storewait.Hint {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	_, mono := s.clock()
	return s.ix.StoreWaits().List(mono)
}
