package tally

import "slices"

// Canceled is the version of a job key that has no job.
const Canceled = 0

// A Key tracks which versions of a job key may be waiting after a crash, if no worker takes them. Its zero value has no
// job. It is not safe for concurrent use.
type Key struct {
	confirmed   int
	unconfirmed []int // sent without a reply; a cluster may apply these even after later ones
}

// Send records a request that sets the key to a new version, or cancels it.
func (k *Key) Send(version int) { k.unconfirmed = append(k.unconfirmed, version) }

// Confirm records the success of the last request. Call it at most once after each Send.
func (k *Key) Confirm() {
	last := len(k.unconfirmed) - 1
	k.confirmed = k.unconfirmed[last]
	k.unconfirmed = k.unconfirmed[:last]
}

// Allows reports whether the queue may hold exactly these versions of the key's job. There can be several, because an
// unconfirmed replacement may leave both its job and the old one.
func (k *Key) Allows(waiting []int) bool {
	if len(waiting) == 0 {
		waiting = []int{Canceled} // Having no job is tracked as a version too, and must be possible like any other.
	}

	for i, version := range waiting {
		possible := version == k.confirmed || slices.Contains(k.unconfirmed, version)
		duplicate := slices.Contains(waiting[:i], version)
		if !possible || duplicate {
			return false
		}
	}
	return true
}
