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

// allotRows counts a refill of a queue, and returns how many of its messages with bodies of bodyBytes fit its share of
// memory. The caller must hold the index lock.
func (r *readAhead) allotRows(queueNum uint32, bodyBytes, memory int64) int64 {
	// Count the active queues in periods, so that idle ones drop out.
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

	// Each queue gets an equal share. While their number grows, leave memory for those still to come.
	shares := max(len(r.queues), r.previousCount)
	isGrowing := shares > max(countBefore, r.previousCount)
	if isGrowing {
		shares *= expectedGrowth
	}

	bytesPerQueue := memory / int64(shares)
	bytesPerRow := rowMemory + bodyBytes
	return max(1, bytesPerQueue/bytesPerRow)
}
