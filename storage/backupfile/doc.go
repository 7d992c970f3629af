// Package backupfile writes and reads the files of qserver backup.
// A [Writer] produces a backup, and a [Reader] verifies it while copying or unpacking it. Start with the format below.
//
// # Format, version 1
//
// A file is written in one pass. Numbers are little endian. The preamble is the same in all versions:
//
//	preamble  | "QSBACKUP" 8 | version 4 | checksum 4 |
//	frame     | kind 1 | length 4 | payload, at most 1 MiB | checksum 4 |
//
// A checksum is the CRC-32C of all preceding bytes of the file except earlier checksums, so it also detects frames that are missing,
// repeated or reordered. The frames are H, any number of P, T, any number of D, and E. X may end them early.
//
//	H  header    a Header as JSON; readers ignore unknown fields
//	P  progress  | done 8 | total 8 |: bytes that the server has verified; keeps the connection alive. With a
//	             total of 0, done is the number of records that its checkpoint has yet to write
//	T  tree      a Tree as JSON
//	D  data      one zstd frame with a content checksum: the next 256 KiB of the tree, or the rest
//	E  end       empty; nothing may follow
//	X  failure   the server's error message; the file is unusable
//
// The data add up to Tree.Bytes. They are a file of package tree with its free pages zeroed, whose rows have their own checksums
// and format versions. Like every tree, it can be restored only on a machine with the same byte order.
package backupfile
