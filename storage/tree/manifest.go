package tree

import (
	"encoding/binary"
	"slices"
)

// manifest lists the sorted runs of a packed table.
type manifest struct {
	losses uint64    // blocks that lost entries, and corrupt plain rows that a copy omitted; Check reports them
	runs   []runInfo // oldest first. The first is the base run, which may be empty and has no tombstones.

	rebuilt bool // the stored manifest is corrupt; see rebuildManifest
}

// baseRun is the index of the base run in manifest.runs.
const baseRun = 0

// baseRunID is the ID of the base run. Newer runs have higher IDs.
const baseRunID = 0

type runInfo struct {
	id      uint64
	merging bool // its entries are being moved into the nearest older run that is not merging
	blockStats
}

const runInfoLen = 1 + 5*8

// manifestKey returns the stored key of a table's manifest, the list of its sorted runs.
func manifestKey(table int) []byte { return []byte{prefixManifest, tablePrefix(table)} }

// runPrefix returns the prefix that the stored keys of a run's blocks share.
func runPrefix(table int, runID uint64) []byte {
	// The result has no spare capacity, so that each append to it makes a copy.
	return binary.BigEndian.AppendUint64([]byte{prefixBlock, tablePrefix(table)}, runID)[:runPrefixLen:runPrefixLen]
}

// encode returns the stored form of the manifest. See parseManifest for the layout.
func (m *manifest) encode() []byte {
	dst := binary.LittleEndian.AppendUint64(nil, m.losses)
	for _, run := range m.runs {
		for _, number := range [...]int64{int64(run.id), run.blocks, run.bytes, run.rows, run.tombstones} {
			dst = binary.LittleEndian.AppendUint64(dst, uint64(number))
		}

		var mergingFlag byte
		if run.merging {
			mergingFlag = 1
		}
		dst = append(dst, mergingFlag)
	}
	return dst
}

// parseManifest decodes a table's list of sorted runs, and reports whether it is valid. The sizes in bytes are:
//
//	| count of losses to corruption 8 | one or more runs, oldest first, runInfoLen each |
func parseManifest(value []byte) (parsed *manifest, ok bool) {
	const lossesLen = 8
	runsLen := len(value) - lossesLen
	if runsLen < runInfoLen || runsLen%runInfoLen != 0 {
		return nil, false
	}

	parsed = &manifest{
		losses: binary.LittleEndian.Uint64(value),
		runs:   make([]runInfo, 0, runsLen/runInfoLen),
	}
	for encoded := range slices.Chunk(value[lossesLen:], runInfoLen) {
		parsed.runs = append(parsed.runs, parseRunInfo(encoded))
	}

	// A run merges into an older one, so the oldest cannot be merging.
	return parsed, !parsed.runs[0].merging
}

// parseRunInfo decodes one run of a manifest: five 8-byte numbers and a flag.
func parseRunInfo(encoded []byte) runInfo {
	return runInfo{
		id:         binary.LittleEndian.Uint64(encoded),
		blocks:     int64(binary.LittleEndian.Uint64(encoded[8:])),
		bytes:      int64(binary.LittleEndian.Uint64(encoded[16:])),
		rows:       int64(binary.LittleEndian.Uint64(encoded[24:])),
		tombstones: int64(binary.LittleEndian.Uint64(encoded[32:])),
		merging:    encoded[40] != 0,
	}
}

// appendEmptyRun adds a run that is newer than all others, and returns its index.
func (m *manifest) appendEmptyRun() int {
	newestID := m.runs[len(m.runs)-1].id
	m.runs = append(m.runs, runInfo{id: newestID + 1})
	return len(m.runs) - 1
}

// dropEmptyRuns removes empty runs from the list, except the oldest (index 0) and those that a merge is filling.
func (m *manifest) dropEmptyRuns() {
	for i := len(m.runs) - 1; i > 0; i-- {
		// Only the sources of a merge are flagged as merging. They directly follow their target.
		nextIsSource := i+1 < len(m.runs) && m.runs[i+1].merging
		isMergeTarget := nextIsSource && !m.runs[i].merging
		if m.runs[i].blocks == 0 && !isMergeTarget {
			m.runs = slices.Delete(m.runs, i, i+1)
		}
	}
}

// merges yields the unfinished merges, newest first: runs[target+1:end] move into runs[target].
func (m *manifest) merges(yield func(target, end int) bool) {
	target, end := m.newestMerge(len(m.runs))
	for end > 0 { // 0 means that no merge is left
		if !yield(target, end) {
			return
		}
		target, end = m.newestMerge(target)
	}
}

// newestMerge finds the newest unfinished merge among the first runCount runs. Its output is m.runs[target], and its
// inputs are m.runs[target+1:end]. Only inputs are flagged as merging. end is 0 if there is no merge.
func (m *manifest) newestMerge(runCount int) (target, end int) {
	// Go back to the last input.
	end = runCount
	for end > 0 && !m.runs[end-1].merging {
		end--
	}

	// Go back over the inputs, to the run before them.
	target = end - 1
	for target > 0 && m.runs[target].merging {
		target--
	}
	return target, end
}

// fanIn is how many runs of equal size are merged. A row is rewritten once each time its table grows by this factor.
const fanIn = 6

// planMerge decides whether some of a table's sorted runs should be merged, and flags them for Tree.Merge, which does
// the work. Runs smaller than minBytes count as that size.
func (m *manifest) planMerge(minBytes int64) {
	target := m.chooseMergeTarget(minBytes)
	for i := target + 1; i < len(m.runs); i++ {
		m.runs[i].merging = true
	}
}

// chooseMergeTarget returns the index of the sorted run into which all newer ones should be merged, or len(m.runs) if
// no merge is due. m.runs is ordered oldest first. A run smaller than minBytes counts as that size.
func (m *manifest) chooseMergeTarget(minBytes int64) int {
	firstCandidate, mergeInProgress := m.firstRunAfterMerges()
	if !mergeInProgress && m.hasManyTombstones() {
		return baseRun // only a merge into the oldest run frees their space
	}

	// Choose the oldest run that a merge with all newer ones would make at least fanIn times as large.
	target := len(m.runs)
	var mergedBytes int64
	for i := len(m.runs) - 1; i >= firstCandidate; i-- {
		runBytes := max(m.runs[i].bytes, minBytes)
		mergedBytes += runBytes
		if mergedBytes >= fanIn*runBytes {
			target = i
		}
	}
	return target
}

// firstRunAfterMerges returns the index that follows the runs of all unfinished merges, or 0 and false if there are
// none.
func (m *manifest) firstRunAfterMerges() (index int, mergeInProgress bool) {
	_, end := m.newestMerge(len(m.runs))
	return end, end > 0
}

// hasManyTombstones reports whether tombstones hide at least a third of the table's rows.
func (m *manifest) hasManyTombstones() bool {
	var rows, tombstones int64
	for _, run := range m.runs {
		rows += run.rows
		tombstones += run.tombstones
	}
	return 3*tombstones >= rows
}
