//go:build !linux

// Package testdisk provides storage for tests. An [Image] is a snapshot of a directory, used to simulate missing or
// outdated files. [Small] and [UseMemory] need Linux.
package testdisk

import "testing"

// UseMemory does nothing: in-memory directories are supported only on Linux.
func UseMemory() {}

// MemoryDir returns "": in-memory directories are supported only on Linux.
func MemoryDir(uint64) string { return "" }

// Small skips the test: small file systems are mounted on Linux only.
func Small(t testing.TB, _ int64) (dir string, resize func(bytes int64)) {
	t.Skip("small file systems are mounted on Linux only: run it there, as root")
	return "", nil
}

// FailMappedReads skips the test: the mappings of a file are found on Linux only.
func FailMappedReads(t testing.TB, _ string, _, _ int64) (heal func()) {
	t.Skip("mapped pages are made unreadable on Linux only: run it there")
	return nil
}

// Bind skips the test: files are mounted on Linux only.
func Bind(t testing.TB, _, _ string) {
	t.Skip("files are mounted on Linux only: run it there, as root")
}
