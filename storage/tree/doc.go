// Package tree stores ordered tables of checksummed rows in one file. It holds the checkpoint of the update log.
//
// A [Tree] is opened with a list of [TableSpec] values. [Tree.Update] changes rows of any tables in one atomic, durable
// transaction, a [Tx]. [Tree.View] reads a consistent snapshot, a [View], concurrently with the writer. [Check]
// verifies a whole file, [Tree.Shrink] and [Defrag] rewrite one without its free pages, and [Tree.CopyFile] copies one.
//
// Start reading at tree.go, then view.go for reads, and tx.go and rows.go for writes. A transaction and its cursors
// belong to one goroutine, so their methods need no locks.
//
// # What it adds to bbolt
//
// The file is a bbolt database. bbolt trusts whatever it reads, so this package adds verification:
//
//   - Every value is preceded by a CRC-32C checksum of the table, key and value.
//   - The rows of a table that share a key prefix form a row group (unrelated to message groups). Each group has a
//     checksummed record with its row count and a digest, the sum of a 64-bit hash of each row. The record changes in
//     the same transaction as the rows, so Check, Shrink and CopyFile detect missing, stale and duplicate rows.
//   - View reads pages directly from bbolt's memory mapping, and verifies them. bbolt lays out a page in key order
//     without gaps, and repeats its first key in its parent, so only one header and index are valid for a page. A row
//     that is not found therefore does not exist, unless a whole page is stale.
//   - Before bbolt modifies a page, that page and its neighbors are verified in the same way. Open checks that every
//     page is either free or used exactly once. This keeps corruption from spreading.
//   - Check finds the leaves of a corrupt branch among the pages that are not free, so such a page costs no rows.
//   - A panic in bbolt becomes a [CorruptError].
//   - A failed read of the mapping is a memory fault. It ends the whole transaction with an error that wraps
//     syscall.EIO, and is corruption only if the file is too short. See fault.go.
//
// # Packed tables
//
// A plain row is a key and value in bbolt, so writing rows in random order dirties a page for each. After [Tx.Pack], a
// Packable table keeps its small rows in sorted runs instead, as an LSM tree does. A run is a sequence of blocks, each
// stored as one bbolt value. Reads merge the runs with the table's plain rows, and the newest run that has a key wins.
//
// A commit merges edits that are dense in their key range into the oldest run, the base, and writes the others as a new
// run, with tombstones for deletes. [Tree.Merge] combines runs in small transactions, and compacts key ranges in which
// a scan skipped mostly tombstones. Shrink and CopyFile leave one run without tombstones.
//
// Each entry of a block has its own checksums, so a corrupt row costs only itself. Corruption that destroys several
// entries or a page of a newer run can uncover what they hid: deleted rows, or older versions. Scans and Check report
// it. A block's trailer locates the entries after a corrupt one, and restores the block's key and checksum. A corrupt
// manifest (the list of a table's runs) is rebuilt from the records of the runs. Shrink and CopyFile record the corrupt
// rows of a packed table as lost.
//
// # Deferred deletes
//
// A table with DeferDeletes has only plain rows, and its runs hold marks: empty entries that hide the row with the same
// key. A delete adds a mark until seven eighths of the leaf's bytes are deleted, and then removes those rows together,
// so that large rows are not rewritten when their neighbors leave. [Tree.RemoveDeleted] removes them earlier. Reads,
// Check, Shrink and CopyFile omit marked rows. If a mark is lost to corruption, its row reappears.
//
// # Caveats
//
//   - Keys and values passed to a callback are valid only during the transaction, and must not be modified.
//   - A long View keeps pages from being reused: the file grows.
//   - A View callback must not call Update, or the reverse: bbolt may wait for the outer transaction and deadlock.
//   - Pages that were read count toward the process's resident memory until [Tree.DropPages] releases them.
//   - bbolt's pages use the machine's byte order, so the file cannot move to a machine with a different one.
//
// # Format, version 1
//
// Rows are stored in bbolt's root bucket, which is never inlined into another page. Numbers are little endian. A stored
// key, the key that bbolt sees, begins with a byte that identifies its kind:
//
//	00 "format"                          the format row
//	01+n  key                            row of table n, 0 <= n < 200
//	01+n  short key                      spacer, if table n is packed and its GroupLen is 4 or more; see spacers.go
//	01+n  key ff ff "spacer" i           spacer i after a huge row of such a table
//	FD 01+n                              manifest of packed table n
//	FE 01+n  run  key                    block of table n; run has 8 bytes, big endian; key is that of its last entry
//	FF 01+n  group                       record of a group of table n; group has the table's GroupLen bytes
//	FF FC 01+n  group                    record of the packed rows of that group, with digest 0
//	FF FE 01+n  run                      record of the blocks of a run
//
// A stored value begins with its checksum:
//
//	+------------+-----------------------+
//	| checksum 4 | value                 |   checksum = CRC-32C(stored key, value)
//	+------------+-----------------------+
//
// The format row keeps its key and its kind of checksum in all later versions. It lists Lazy tables, stage by stage,
// only once they are used. Its value is:
//
//	+-----------+----------+---------------------------------------------------+
//	| version 2 | tables 1 | per table: GroupLen 1, length of name 1, name      |
//	+-----------+----------+---------------------------------------------------+
//
// The value of a group record, which exists while the group has rows:
//
//	+---------+----------+
//	| count 8 | digest 8 |   digest = sum of mix(checksum | length of value << 32) over the rows, modulo 2^64;
//	+---------+----------+   mix is the finaliser of SplitMix64
//
// The value of a manifest lists the runs from the oldest to the newest, and that of a block is its entries in key
// order, followed by a trailer:
//
//	manifest  | places with lost rows 8 | per run: ID 8, blocks 8, bytes 8, rows 8, tombstones 8, merging 1 |
//	entry     | key sum 4 | value sum 4 | kind 1 | length of key 1 | length of value 2 | key | value |
//	trailer   | per entry: end offset 2 | entries 2 | FE 01+n run | entries sum 4 | trailer sum 4 |
//
// An entry's sums are CRC-32C from kind on, through the key and through the value. kind is 1 for a row, 2 for a
// tombstone, whose value is a second tombstone without one, and 3 for a row that was corrupt when its block was
// rewritten. In the trailer, the top bit of an offset marks a tombstone. Its sums are CRC-32C of the stored key
// followed by the entries, and of the stored key followed by the rest of the trailer.
//
// The pages below are bbolt's, format 2; numbers are in the machine's order. Page p begins at p times the page size:
//
//	0, 1   two meta pages; the valid one with the higher transaction number applies
//	other  branch, leaf, list of free pages, or free
//
//	page      | id 8 | kind 2 | count 2 | overflow pages 4 | elements, 16 bytes each | keys and values |
//	meta      header, then | magic ED0CDAED 4 | 2 4 | page size 4 | 0 4 | root 8 | sequence 8 | free list 8 | pages 8 |
//	          transaction 8 | FNV-1a of these 8 |
//	leaf      kind 2; element: | 0 4 | distance to the key 4 | length of key 4 | length of value 4 |, the value after the key
//	branch    kind 1; element: | distance to the key 4 | length of key 4 | child page 8 |, the key being the child's first
//	free list kind 10 (hex); page numbers, 8 bytes each, ascending; count FFFF: the first one is the count
//
// # What a crash leaves
//
//   - Creation: the file is written as NAME.new and renamed once it is complete. Open removes a leftover.
//   - Update: free or new pages are written and synced, and then one meta page. An earlier crash leaves the previous
//     state. A torn meta page fails its checksum, so the other one, with the previous state, applies. The same happens
//     if the newest meta page is corrupted later: Open logs a warning, and the caller, which stores its log position in
//     a row, sees an older position. If its log no longer reaches back that far, [RebuildMeta] finds the newer root.
//   - A failed sync: the page cache may show a meta page that never reached the disk. Update immediately rewrites and
//     syncs it, and then succeeds. If that fails too, the tree refuses every further Update. Open also rewrites it.
//   - Shrink, Defrag: NAME.shrink is written, synced, and renamed over NAME. Open removes a leftover.
//   - CopyFile: NAME.new is written, synced, and renamed to NAME.
package tree
