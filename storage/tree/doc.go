// Package tree keeps ordered tables of sealed rows in one file: the checkpoint of an update log.
//
// A [Tree] is opened with a list of tables. [Tree.Update] changes rows of any of them in one transaction, which is on the
// disk when it returns and has not happened when it fails. [Tree.View] reads one state, beside the writer. [Check] reads
// a whole file, [Tree.Shrink] and [Defrag] rewrite one without its free pages, [Tree.CopyFile] copies one.
//
// # What it adds to bbolt
//
// The file is one of bbolt's, whose B+tree believes whatever it finds in it. Here nothing is believed:
//
//   - Every row is sealed: a CRC-32C over table, key and value lies in front of the value.
//   - Every group of rows (by key prefix, per table) has a sealed record of its count and of a digest, the sum over a
//     64-bit hash of each row. It changes in the transaction that changes the rows. So rows that are missing, that are
//     old, or that are there twice are noticed by Check, Shrink and CopyFile.
//   - View reads the pages itself, from bbolt's mapping of the file, and verifies them: bbolt lays out a page without
//     gaps, in the order of keys, and repeats the first key of a page in its parent, so that the header and the index of
//     a page have one right value. A row that is not found is therefore not there, short of pages that are old.
//   - Before bbolt writes to a page, it and those beside it are verified in the same way. At Open every page is accounted
//     for: free, or in use once. So damage does not spread.
//   - A panic or a memory fault in bbolt becomes a [CorruptError].
//
// # Packed tables
//
// A plain row is one of bbolt's, so writing rows in random order dirties a page for each. After [Tx.Pack], a Packable table
// keeps its small rows in sorted runs instead, as an LSM tree does. A run is a sequence of blocks, and a block is one of
// bbolt's rows. Reads merge the runs with the table's plain rows, and the newest run that has a key decides.
//
// A commit merges edits that are dense in their key range into the oldest run, the base, and writes the others as a new run,
// with tombstones for deletes. [Tree.Merge] combines runs in small transactions, and compacts key ranges in which a scan
// skipped mostly tombstones. Shrink and CopyFile leave one run without tombstones.
//
// Each entry of a block has its own checksums, so a corrupt row costs only itself. Corruption that destroys several entries
// or a page of a newer run can uncover what they hid: deleted rows, or older versions. Scans and Check report it.
// A block's trailer locates the entries behind a corrupt one, and restores the block's key and seal. A corrupt manifest is
// rebuilt from the records of the runs. Shrink and CopyFile record the corrupt rows of a packed table as lost.
//
// # Deferred deletes
//
// A table with DeferDeletes has only plain rows, and its runs hold marks: empty entries that hide the row with the same key. A
// delete adds a mark until seven eighths of the leaf's bytes are deleted, and then removes those rows together, so that large
// rows are not rewritten when their neighbors leave. [Tree.RemoveDeleted] removes them earlier. Reads, Check, Shrink and CopyFile
// omit marked rows. If a mark is lost to corruption, its row reappears.
//
// # Caveats
//
//   - Keys and values that a callback gets die with the transaction, and must not be changed.
//   - A long View keeps pages from being reused: the file grows.
//   - A callback of View must not call Update, nor one of Update View: bbolt may wait for the other to end.
//   - The mapped file counts as memory of the process as far as it was read; [Tree.DropPages] gives it back.
//   - The numbers of bbolt's pages are in the byte order of the machine, so the file does not move to one of another order.
//
// # Format, version 1
//
// Rows lie in bbolt's root bucket, which is never inlined into another page. Numbers are little endian. A stored key
// begins with a byte that says what it is:
//
//	00 "format"                          the format row
//	01+n  key                            row of table n, 0 <= n < 200
//	01+n  short key                      spacer, if table n is packed and its GroupLen is 4 or more; see spacers.go
//	01+n  key ff ff "spacer" i           spacer i behind a huge row of such a table
//	FD 01+n                              manifest of packed table n
//	FE 01+n  run  key                    block of table n; run has 8 bytes, big endian; key is that of its last entry
//	FF 01+n  group                       record of a group of table n; group has the table's GroupLen bytes
//	FF FC 01+n  group                    record of the packed rows of that group, with digest 0
//	FF FE 01+n  run                      record of the blocks of a run
//
// A stored value begins with its seal:
//
//	+--------+-----------------------+
//	| seal 4 | value                 |   seal = CRC-32C(stored key, value)
//	+--------+-----------------------+
//
// The value of the format row; its place and its seal stay the same in all later versions. It lists Lazy tables, stage by stage,
// only once they are used:
//
//	+-----------+----------+---------------------------------------------------+
//	| version 2 | tables 1 | per table: GroupLen 1, length of name 1, name      |
//	+-----------+----------+---------------------------------------------------+
//
// The value of a group record, which exists while the group has rows:
//
//	+---------+----------+
//	| count 8 | digest 8 |   digest = sum of mix(seal | length of value << 32) over the rows, modulo 2^64;
//	+---------+----------+   mix is the finaliser of SplitMix64
//
// The value of a manifest lists the runs from the oldest to the newest, and that of a block is its entries in key order,
// followed by a trailer:
//
//	manifest  | places with lost rows 8 | per run: ID 8, blocks 8, bytes 8, rows 8, tombstones 8, merging 1 |
//	entry     | key sum 4 | value sum 4 | kind 1 | length of key 1 | length of value 2 | key | value |
//	trailer   | per entry: end offset 2 | entries 2 | FE 01+n run | entries sum 4 | trailer sum 4 |
//
// An entry's sums are CRC-32C from kind on, through the key and through the value. kind is 1 for a row, 2 for a tombstone, whose
// value is a second tombstone without one, and 3 for a row that was corrupt when its block was rewritten. In the trailer,
// the top bit of an offset marks a tombstone. Its sums are CRC-32C of the stored key followed by the entries, and of the
// stored key followed by the rest of the trailer.
//
// The pages below are bbolt's, format 2; numbers are in the machine's order. Page p begins at p times the page size:
//
//	0, 1   two meta pages; the valid one with the higher transaction number counts
//	other  branch, leaf, list of free pages, or free
//
//	page      | id 8 | kind 2 | count 2 | overflow pages 4 | elements, 16 bytes each | keys and values |
//	meta      header, then | magic ED0CDAED 4 | 2 4 | page size 4 | 0 4 | root 8 | sequence 8 | free list 8 | pages 8 |
//	          transaction 8 | FNV-1a of these 8 |
//	leaf      kind 2; element: | 0 4 | distance to the key 4 | length of key 4 | length of value 4 |, the value behind the key
//	branch    kind 1; element: | distance to the key 4 | length of key 4 | child page 8 |, the key being the child's first
//	free list kind 10 (hex); page numbers, 8 bytes each, ascending; count FFFF: the first one is the count
//
// # What a crash leaves
//
//   - Creation: the file is made as NAME.new and renamed when it is whole. A leftover is removed by Open.
//   - Update: pages that are free or new are written and synced, then one meta page. A crash before that leaves the state
//     before; a torn meta page does not hold, and the other one has the state before. That one also counts if the newest
//     meta page is damaged later: Open warns, and the caller, who keeps its log's position among the rows, sees an older one.
//   - A failed sync: the cache may show a meta page that the disk never got. It is written and synced again by Open, and at
//     once by Update, which has then succeeded. If that fails too, the tree refuses every further Update.
//   - Shrink, Defrag: NAME.shrink is written, synced, and renamed over NAME. Open removes a leftover.
//   - CopyFile: NAME.new is written, synced, and renamed to NAME.
package tree
