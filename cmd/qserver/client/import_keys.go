package client

import (
	"hash/maphash"
	"math"

	"qserver/internal/bloom"
	"qserver/storage/queue"
)

// keyOwners has the job that keeps a job key of a queue, by the key's hash. Several jobs of the source can have one
// key, but the server would accept only the first of them.
//
// To save memory, it omits nearly all keys that only one job has. Filling it therefore takes two scans of the queue in
// the same order: one with findShared, and one with add. A job may be asked about as soon as it has been added.
type keyOwners map[uint64]keyOwner

type keyOwner struct {
	id           uint64
	live         bool
	enqueuedHere bool // it is live, and was neither redriven nor moved
}

var jobKeySeed = maphash.MakeSeed()

func asKeyOwner(row *queue.Row) (hash uint64, owner keyOwner) {
	live := row.Died == 0
	owner = keyOwner{id: row.ID, live: live, enqueuedHere: live && row.Stamp() == row.ID}
	return maphash.String(jobKeySeed, fieldsOf(row).Key), owner
}

// findShared returns the function for the first scan, of about jobCount jobs. It notices a shared key at its second job,
// and so leaves the first to add.
func (owners keyOwners) findShared(jobCount int64) func(*queue.Row) {
	seen := bloom.New(int(jobCount), math.MaxInt64)
	return func(row *queue.Row) {
		if fieldsOf(row).Key == "" {
			return
		}

		hash, job := asKeyOwner(row)
		if _, known := owners[hash]; !known && seen.MayHave(hash) {
			owners[hash] = job
		}
		seen.Add(hash)
		owners.add(row)
	}
}

// add gives row its key, if that is shared and row is the newest job with it so far. A dead letter takes no key from a
// live job.
func (owners keyOwners) add(row *queue.Row) {
	hash, job := asKeyOwner(row)
	owner, shared := owners[hash]
	if shared && ((job.live && !owner.live) || (job.live == owner.live && job.id > owner.id)) {
		owners[hash] = job
	}
}

// keyOf returns the key with which row is imported, or "".
func (owners keyOwners) keyOf(row *queue.Row) string {
	hash, job := asKeyOwner(row)
	if owner, shared := owners[hash]; shared && owner != job {
		return ""
	}
	return fieldsOf(row).Key
}

// isSuperseded reports whether a producer has enqueued a newer version of row, as while row was running. The server
// would not run such a job again either.
func (owners keyOwners) isSuperseded(row *queue.Row) bool {
	hash, job := asKeyOwner(row)
	return job.enqueuedHere && owners[hash].enqueuedHere && owners[hash] != job
}
