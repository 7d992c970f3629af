package queue

// MayHaveGroups is false if q has no grouped message that is ready or has a slot. A follower does not know its cold
// messages, so from format 4 on it always reports true.
func (ix *Index) MayHaveGroups(q *Queue) bool {
	if q.groups != nil {
		return true
	}

	// A follower does not know the messages that are only on disk, which can have groups from format 4 on.
	return ix.Following() && ix.Format() >= Format4
}
