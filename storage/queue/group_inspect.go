package queue

// MayHaveGroups reports whether q may have a grouped message that is ready or counts toward its group's limit.
func (ix *Index) MayHaveGroups(q *Queue) bool {
	return q.groups != nil || ix.Following() // a follower does not know the cold messages
}
