package storage

import (
	"cmp"
	"slices"

	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
	"qserver/storage/queue"
)

// maxPreviewFields limits the fields of a preview, because an application may use IDs as their names.
const maxPreviewFields = 100

// fieldTally counts the messages of a preview by the fields in which its search matches. Like classTally, it reads
// their bodies during the search, when the index is not locked, and counts them afterwards.
type fieldTally struct {
	search    jobinfo.Search
	batchByID map[uint64][]string // the matches of the current batch
	counts    map[string]int64
}

func newFieldTally(search jobinfo.Search) *fieldTally {
	return &fieldTally{search: search, batchByID: map[uint64][]string{}, counts: map[string]int64{}}
}

// wrapMatch returns a predicate that accepts the same rows as filter, and notes their matching fields.
func (t *fieldTally) wrapMatch(filter func(*queue.Row) bool) func(*queue.Row) bool {
	return func(row *queue.Row) bool {
		if !filter(row) {
			return false
		}

		// A row is checked again after a checkpoint. See rememberLargeMatch for why that must be quick.
		if t.batchByID[row.ID] == nil {
			t.batchByID[row.ID] = t.search.Fields(row.Body)
		}
		return true
	}
}

// add counts a message of the current batch, and reports whether it is the first in any of its fields. It does nothing
// if t is nil.
func (t *fieldTally) add(id uint64) (isFirst bool) {
	if t == nil {
		return false
	}

	for _, field := range t.batchByID[id] {
		if t.counts[field] > 0 {
			t.counts[field]++
		} else if len(t.counts) < maxPreviewFields {
			t.counts[field] = 1
			isFirst = true
		}
	}
	return isFirst
}

// list returns the counts, largest first, or nil if t is nil or no match is in a named field.
func (t *fieldTally) list() (fields []apitypes.FieldCount) {
	if t == nil || (len(t.counts) == 1 && t.counts[""] > 0) {
		return nil
	}

	for field, count := range t.counts {
		fields = append(fields, apitypes.FieldCount{Field: field, Count: count})
	}
	slices.SortFunc(fields, func(a, b apitypes.FieldCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Field, b.Field))
	})
	return fields
}
