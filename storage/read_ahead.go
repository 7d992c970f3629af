package storage

// readAhead divides the memory for windows among the queues that are being read from the tree. If every one of
// thousands of queues read a full window, most messages would be evicted before their delivery and read again.
type readAhead struct {
	queues        map[uint32]struct{} // refilled in this period, which ends once they have had four refills on average
	refills       int
	previousCount int // queues of the last period
}

// rowMemory is the approximate memory of a message in a window without its body, in bytes.
const rowMemory = 200

// groupedRowMemory is the same for a message of a group, which has fields.
const groupedRowMemory = rowMemory + 300

// expectedGrowth reduces a queue's first refill while the number of queues is growing. If the nth queue took an nth of
// the memory, 5,000 queues would take it several times over.
const expectedGrowth = 16

// allotRows returns how many messages a queue may load from disk now, which is at least one. All queues that have
// loaded messages recently get an equal share of sharedBytes. bodyBytes is the average size of a body in this
// queue. The caller must hold the index lock.
func (r *readAhead) allotRows(queueNum uint32, bodyBytes, sharedBytes int64) int64 {
	// Start a new list of queues every so many calls, so that those that are no longer read lose their share.
	const (
		refillsPerQueue     = 4
		minRefillsPerPeriod = 64
	)
	r.refills++
	refillsPerPeriod := refillsPerQueue*len(r.queues) + minRefillsPerPeriod
	if r.queues == nil || r.refills > refillsPerPeriod {
		*r = readAhead{queues: make(map[uint32]struct{}), previousCount: len(r.queues)}
	}

	countBefore := len(r.queues)
	r.queues[queueNum] = struct{}{}

	// The new list takes a while to fill, so assume at least as many queues as the previous one had. If this queue
	// raises their number, more are likely to follow, as after a restart. Leave memory for those.
	shares := max(len(r.queues), r.previousCount)
	isGrowing := shares > max(countBefore, r.previousCount)
	if isGrowing {
		shares *= expectedGrowth
	}

	bytesPerQueue := sharedBytes / int64(shares)
	bytesPerRow := rowMemory + bodyBytes
	return max(1, bytesPerQueue/bytesPerRow)
}
