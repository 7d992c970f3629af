package queue

// MayHaveGroups is false if q has no grouped message that is ready or has a slot. A follower does not know its cold
// messages, so from format 4 on it always reports true.
func (ix *Index) MayHaveGroups(q *Queue) bool {
	return q.groups != nil || (ix.Following() && ix.Format() >= Format4)
}
