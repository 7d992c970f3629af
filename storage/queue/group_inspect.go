package queue

// MayHaveGroups reports whether q may have a grouped message that is ready or counts toward its group's limit.
func (ix *Index) MayHaveGroups(q *Queue) bool {
	if q.groups != nil {
		return true
	}

	// A follower does not know the cold messages, which can have groups from format 4 on.
	return ix.Following() && ix.Format() >= Format4
}
