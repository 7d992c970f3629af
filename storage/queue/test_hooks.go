package queue

import "unsafe"

// RetryBytes returns the memory used to track retries. It has a fixed budget, and no other sum includes it. Only tests
// use it.
func (ix *Index) RetryBytes() int64 { return ix.failures.retryBytes }

// FailureGroupBytes returns the memory used by the failure groups. Their number limits it, and no other sum includes
// it. Only tests use it.
func (ix *Index) FailureGroupBytes() int64 {
	size := int64(cap(ix.failureGroups)) * int64(unsafe.Sizeof(FailureGroup{}))
	for _, grp := range ix.failureGroups {
		size += int64(len(grp.Queue) + len(grp.Class) + len(grp.Text) + len(grp.Error))
	}
	return size
}
