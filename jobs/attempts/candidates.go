package attempts

import "hash/maphash"

const maxCandidates = 3000

var candidateSeed = maphash.MakeSeed()

// candidates counts the attempts of job classes that have no row, by a hash of queue and class. When it is full, every count is
// decremented, so the frequent classes remain (the Misra-Gries algorithm).
// Classes.mu guards it.
type candidates map[uint64]int64

// candidateKey hashes a queue and a job class to their key in candidates.
func candidateKey(queue, class string) uint64 {
	return maphash.Comparable(candidateSeed, [2]string{queue, class})
}

// add counts an attempt, and returns a lower bound of the class's attempts.
func (c candidates) add(key uint64) int64 {
	count := c[key] + 1
	c[key] = count

	if len(c) > maxCandidates {
		c.decrementAll()
	}
	return count
}

// decrementAll lowers every count by one, and removes those that reach zero. This makes room by forgetting rare
// classes.
func (c candidates) decrementAll() {
	for key, count := range c {
		if count == 1 {
			delete(c, key)
		} else {
			c[key] = count - 1
		}
	}
}
