package faultfs

import (
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
)

// step records an operation that changed the disk, so that Replay can repeat it.
type step struct {
	op     int // number of the operation
	kind   Kind
	inode  int
	name   string
	to     string
	offset int64 // or size
	data   []byte
	failed bool // a Sync that failed
}

// inode holds a file's contents, independently of its name.
type inode struct {
	id      int
	data    []byte // what reads see, followed by zeros up to size
	size    int64
	durable []byte
	synced  []change // durable too, but applied to durable only at a crash, which most files never see
	pending []change // since the last Sync, or since the first change that was lost
}

// change is a write or, without data, a change of length.
type change struct {
	offset int64 // or size
	data   []byte
	resize bool
	fate   fate
}

// fate records whether a change has been synced, and with what result.
type fate int

const (
	notSynced     fate = iota // not synced
	syncFailed                // a Sync failed after it: no later one makes it durable
	syncSucceeded             // synced; it stays pending if it follows a lost change, to preserve their order
)

// apply returns a file's contents after the change. It may modify its argument.
func (c *change) apply(contents []byte) []byte {
	if c.resize {
		return resize(contents, c.offset)
	}

	if end := c.offset + int64(len(c.data)); end > int64(len(contents)) {
		contents = resize(contents, end)
	}
	copy(contents[c.offset:], c.data)
	return contents
}

// resize cuts contents to size, or pads it with zeros.
func resize(contents []byte, size int64) []byte {
	if size <= int64(len(contents)) {
		return contents[:size:size] // drop the capacity, so that the truncated bytes read as zeros if the file grows again
	}

	if size > int64(cap(contents)) {
		capacity := max(size, 2*int64(len(contents)))
		grown := make([]byte, 0, capacity)
		contents = append(grown, contents...)
	}
	return contents[:size]
}

// disk is the state of a file system: what reads see, what is durable, and the unsynced changes. It has no lock of its
// own. FS.mu guards the disks of an FS and their inodes.
type disk struct {
	inodes  []*inode
	names   map[string]*inode // what ReadDir sees
	durable map[string]*inode
	pending []step // changes to directory entries since the last SyncDir of their directory
}

func newDisk() *disk {
	return &disk{names: make(map[string]*inode), durable: make(map[string]*inode)}
}

// put creates a file whose name and contents are already durable.
func (d *disk) put(name string, data []byte) {
	node := &inode{
		id:      len(d.inodes),
		data:    append([]byte(nil), data...),
		size:    int64(len(data)),
		durable: append([]byte(nil), data...),
	}

	d.inodes = append(d.inodes, node)
	d.names[name] = node
	d.durable[name] = node
}

// clone copies a disk on which everything is durable.
func (d *disk) clone() *disk {
	cloned := newDisk()
	for _, node := range d.inodes {
		nodeCopy := &inode{id: node.id, data: node.content(), size: node.size, durable: node.content()}
		cloned.inodes = append(cloned.inodes, nodeCopy)
	}

	for name, node := range d.names {
		nodeCopy := cloned.inodes[node.id]
		cloned.names[name] = nodeCopy
		cloned.durable[name] = nodeCopy
	}
	return cloned
}

// apply performs one operation on the simulated disk. Reads see a change at once, but a crash may undo it until it is
// synced: by Sync for a file's contents, and by SyncDir for its name.
func (d *disk) apply(op step) {
	switch op.kind {
	case Create:
		node := &inode{id: len(d.inodes)}
		d.inodes = append(d.inodes, node)
		op.inode = node.id
		d.applyNameChange(d.names, op)
		d.pending = append(d.pending, op)
	case Rename, Remove:
		d.applyNameChange(d.names, op)
		d.pending = append(d.pending, op)
	case SyncDir:
		d.syncDir(op.name)
	case Write:
		d.inodes[op.inode].write(op.offset, op.data)
	case Truncate:
		newSize := op.offset // the offset at which the file is cut
		d.inodes[op.inode].truncate(newSize)
	case Sync:
		d.inodes[op.inode].sync(op.failed)
	}
}

// syncDir makes a directory's pending changes durable. Those of other directories stay pending.
func (d *disk) syncDir(dir string) {
	var stillPending []step
	for _, op := range d.pending {
		if filepath.Dir(op.name) == dir {
			d.applyNameChange(d.durable, op)
		} else {
			stillPending = append(stillPending, op)
		}
	}

	d.pending = stillPending
}

// applyNameChange applies a Create, Rename or Remove step to names.
func (d *disk) applyNameChange(names map[string]*inode, op step) {
	switch op.kind {
	case Create:
		names[op.name] = d.inodes[op.inode]
	case Rename:
		delete(names, op.name)
		names[op.to] = d.inodes[op.inode]
	case Remove:
		delete(names, op.name)
	}
}

// content returns a copy of the file's bytes as reads see them, including unsynced writes.
func (n *inode) content() []byte {
	data := append([]byte(nil), n.data...)
	return resize(data, n.size)
}

// write makes data visible to reads, and records the change as unsynced.
func (n *inode) write(offset int64, data []byte) {
	written := change{offset: offset, data: data}
	n.data = written.apply(n.data)
	n.size = max(n.size, int64(len(n.data)))
	n.pending = append(n.pending, written)
}

// truncate sets the size that reads see, and records the change as unsynced.
func (n *inode) truncate(size int64) {
	n.size = size
	if size < int64(len(n.data)) {
		n.data = resize(n.data, size)
	}

	n.pending = append(n.pending, change{offset: size, resize: true})
}

// sync marks the unsynced changes as durable or, if the Sync failed, as lost. Once a change is lost, all later ones
// stay in pending, so that crash can apply them in order, with or without the lost one.
func (n *inode) sync(failed bool) {
	anyLost := false
	for i := range n.pending {
		entry := &n.pending[i]
		if entry.fate == notSynced {
			entry.fate = syncSucceeded
			if failed {
				entry.fate = syncFailed
			}
		}
		anyLost = anyLost || entry.fate == syncFailed
	}

	if anyLost {
		return
	}

	n.synced = append(n.synced, n.pending...)
	n.pending = nil
}

// Policy decides which unsynced changes survive a crash. It does not apply to changes whose Sync failed: under every
// policy, each of those survives at random.
type Policy int

// The policies. Dropped and Kept also apply to unsynced changes to directory entries. Under the other policies, a
// crash keeps none, all or a random subset of those.
const (
	Dropped     Policy = iota // no change survives
	Kept                      // every change survives
	TornSectors               // a random write keeps some of its 512-byte sectors; earlier changes survive
	TornBytes                 // a random write keeps a prefix of its bytes; earlier changes survive
	Reordered                 // each 4,096-byte page holds any one of its versions
	Scattered                 // each sector holds any one of its versions
	Mixed                     // each file gets one of the above at random
	policies
)

// Policies returns all policies.
func Policies() []Policy {
	var all []Policy
	for policy := range policies {
		all = append(all, policy)
	}
	return all
}

// randomPolicy returns one of the policies that are declared before Mixed.
func randomPolicy(rng *rand.Rand) Policy { return Policy(rng.IntN(int(Mixed))) }

// The units in which a crash keeps or loses data.
const (
	sectorSize = 512
	pageSize   = 4096
)

// Replay iterates over the operations that changed an FS. It is not safe for concurrent use.
type Replay struct {
	disk  *disk
	steps []step
	next  int
}

// Replay returns an iterator over the operations so far. Call Next before its other methods.
func (f *FS) Replay() *Replay {
	f.mu.Lock()
	defer f.mu.Unlock()

	return &Replay{
		disk:  f.start.clone(),
		steps: slices.Clip(f.steps),
		next:  -1, // the first call of Next applies nothing
	}
}

// Next applies the next operation, and returns false if none is left. The first call applies nothing, so that a loop
// also visits the initial state.
func (r *Replay) Next() bool {
	if r.next >= len(r.steps) {
		return false
	}

	if r.next >= 0 {
		r.disk.apply(r.steps[r.next])
	}
	r.next++
	return true
}

// N returns the number of the next operation to apply, or the largest int if none is left. All operations with smaller
// numbers have been applied.
func (r *Replay) N() int {
	if r.next >= len(r.steps) {
		return math.MaxInt64
	}
	return r.steps[r.next].op
}

// Crash returns a file system as it could be after a power cut here. The same seed gives the same one.
func (r *Replay) Crash(policy Policy, seed uint64) *FS {
	// Each combination of crash point and policy gets its own random sequence.
	stream := uint64(r.next)<<8 | uint64(policy)
	rng := rand.New(rand.NewPCG(seed, stream))
	names := r.disk.crashNames(policy, rng)

	after := newDisk()
	contents := make(map[*inode][]byte) // a file that survives under two names has the same bytes under both
	for _, name := range slices.Sorted(maps.Keys(names)) {
		node := names[name]
		if _, ok := contents[node]; !ok {
			contents[node] = node.crash(policy, rng)
		}
		after.put(name, contents[node])
	}

	return newFromDisk(after)
}

// Crash returns a file system as it could be after a power cut now. The same seed gives the same one.
func (f *FS) Crash(policy Policy, seed uint64) *FS {
	f.mu.Lock()
	defer f.mu.Unlock()

	atEnd := &Replay{disk: f.disk, next: len(f.steps)}
	return atEnd.Crash(policy, seed)
}

// crashNames returns the directory entries that survive a crash.
func (d *disk) crashNames(policy Policy, rng *rand.Rand) map[string]*inode {
	names := maps.Clone(d.durable)

	// Unless the policy decides, a random mode says which of the unsynced changes survive.
	const (
		keepNone = iota
		keepAll
		keepSome
		modeCount
	)
	mode := rng.IntN(modeCount)

	for _, op := range d.pending {
		keep := mode != keepNone
		if mode == keepSome {
			keep = rng.IntN(2) == 0
		}

		switch policy {
		case Kept:
			keep = true
		case Dropped:
			keep = false
		}

		if keep {
			d.applyNameChange(names, op)
		}
	}

	return names
}

// crash returns the bytes that the file could hold after a power cut. Synced changes always survive, and the policy
// decides which of the unsynced ones do.
func (n *inode) crash(policy Policy, rng *rand.Rand) []byte {
	if policy == Mixed {
		policy = randomPolicy(rng)
	}

	contents, unsynced := n.contentsAfterSyncs(rng) // a change whose Sync failed survives at random
	if len(unsynced) == 0 {
		return contents
	}

	switch policy {
	case Kept:
		contents = applyChanges(unsynced, contents)
	case TornSectors, TornBytes:
		// The power fails during a random change: the earlier ones survive, and a part of this one.
		torn := rng.IntN(len(unsynced))
		contents = applyChanges(unsynced[:torn], contents)
		contents = keepPartOfWrite(&unsynced[torn], contents, policy, rng)
	case Reordered:
		contents = keepRandomBlocks(unsynced, contents, pageSize, rng)
	case Scattered:
		contents = keepRandomBlocks(unsynced, contents, sectorSize, rng)
	}
	return contents
}

// contentsAfterSyncs returns the contents that the file's Syncs leave after a crash, and the changes that no Sync has
// covered.
func (n *inode) contentsAfterSyncs(rng *rand.Rand) (contents []byte, unsynced []change) {
	// Bring the durable contents up to date. Sync puts this work off, because most files never see a crash.
	n.durable = applyChanges(n.synced, n.durable)
	n.synced = nil

	// A change whose Sync failed survives at random, and one that was synced after it always does.
	contents = append([]byte(nil), n.durable...)
	for _, entry := range n.pending {
		switch entry.fate {
		case notSynced:
			unsynced = append(unsynced, entry)
		case syncSucceeded:
			contents = entry.apply(contents)
		case syncFailed:
			if rng.IntN(2) == 0 {
				contents = entry.apply(contents)
			}
		}
	}
	return contents, unsynced
}

// applyChanges returns a file's contents after all the changes. It may modify contents.
func applyChanges(changes []change, contents []byte) []byte {
	for i := range changes {
		contents = changes[i].apply(contents)
	}
	return contents
}

// keepPartOfWrite applies a random part of a write to contents: a prefix for TornBytes, and otherwise a subset of its
// sectors.
func keepPartOfWrite(write *change, contents []byte, policy Policy, rng *rand.Rand) []byte {
	if write.resize || len(write.data) == 0 {
		return contents
	}

	if policy == TornBytes {
		prefixLen := rng.IntN(len(write.data) + 1)
		part := change{offset: write.offset, data: write.data[:prefixLen]}
		return part.apply(contents)
	}

	end := write.offset + int64(len(write.data))
	for from := write.offset; from < end; {
		sectorStart := from / sectorSize * sectorSize
		to := min(end, sectorStart+sectorSize)
		if rng.IntN(2) == 0 {
			part := change{offset: from, data: write.data[from-write.offset : to-write.offset]}
			contents = part.apply(contents)
		}
		from = to
	}
	return contents
}

// keepRandomBlocks returns a file's bytes after a crash of a disk that writes blocks in any order. durable is the
// synced contents, and pending the changes since then. Each block ends up in one of the versions that it went through,
// and the file with one of its lengths.
func keepRandomBlocks(pending []change, durable []byte, blockSize int64, rng *rand.Rand) []byte {
	size, finalSize := chooseCrashSize(pending, durable, rng)
	longest := int64(max(finalSize, len(durable)))

	versions := make(map[int64]int) // block number to how many of the changes have reached it
	for blockNumber := int64(0); blockNumber*blockSize < longest; blockNumber++ {
		versions[blockNumber] = rng.IntN(len(pending) + 1)
	}

	contents := append([]byte(nil), durable...)
	contents = resize(contents, longest)
	for i, entry := range pending {
		if !entry.resize {
			reachedBlock := func(blockNumber int64) bool { return i < versions[blockNumber] }
			entry.copyToBlocks(contents, blockSize, reachedBlock)
		}
	}

	return resize(contents, int64(size))
}

// chooseCrashSize returns the file's length after a random number of the pending changes, and after all of them.
func chooseCrashSize(pending []change, durable []byte, rng *rand.Rand) (chosen, final int) {
	survivors := rng.IntN(len(pending) + 1)
	contents := append([]byte(nil), durable...)
	contents = applyChanges(pending[:survivors], contents)
	chosen = len(contents)

	contents = applyChanges(pending[survivors:], contents)
	return chosen, len(contents)
}

// copyToBlocks applies the write c to the file contents dst block by block, and skips the blocks for which persisted is
// false. It never extends dst.
func (c *change) copyToBlocks(dst []byte, blockSize int64, persisted func(number int64) bool) {
	end := c.offset + int64(len(c.data))
	for from := c.offset; from < end; {
		blockNumber := from / blockSize
		blockEnd := (blockNumber + 1) * blockSize
		to := min(end, blockEnd)

		if persisted(blockNumber) && to <= int64(len(dst)) {
			copy(dst[from:to], c.data[from-c.offset:to-c.offset])
		}
		from = to
	}
}
