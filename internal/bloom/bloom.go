// Package bloom implements a blocked Bloom filter: a set of hashes that takes two bytes for each, and in return may
// claim to have one that was never added.
package bloom

const (
	bytesPerWord  = 8
	bitsPerWord   = 64
	hashesPerWord = 4 // of a full filter, which is wrong about one absent hash in 200
)

// Filter sets four bits of one word per hash. A nil Filter stands for an unknown set, and so matches everything. It is
// not safe for concurrent use.
type Filter []uint64

// New returns an empty filter for capacity hashes, of at most about maxBytes. Exceeding either only makes it wrong more
// often.
func New(capacity int, maxBytes int64) Filter {
	return make(Filter, max(1, min(int64(capacity/hashesPerWord), maxBytes/bytesPerWord)))
}

// Add adds a hash, whose bits must be uniformly distributed.
func (f Filter) Add(hash uint64) {
	if f != nil {
		word, mask := f.locate(hash)
		*word |= mask
	}
}

// MayHave reports whether hash may have been added. Only false is certain.
func (f Filter) MayHave(hash uint64) bool {
	if f == nil {
		return true
	}

	word, mask := f.locate(hash)
	return *word&mask == mask
}

// locate returns the word and the bits that stand for hash. Its upper half selects the word, and each other byte a bit.
func (f Filter) locate(hash uint64) (word *uint64, mask uint64) {
	for shift := 0; shift < 32; shift += 8 {
		mask |= 1 << (hash >> shift % bitsPerWord)
	}
	return &f[uint32(hash>>32)%uint32(len(f))], mask
}
