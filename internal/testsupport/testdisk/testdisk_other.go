//go:build !linux

// Package testdisk gives tests other disks than the machine's: small ones that get full, and memory, where a sync costs nothing.
package testdisk

import "testing"

// UseMemory does nothing here: folders in memory are there on Linux only.
func UseMemory() {}

// Small skips the test: small file systems are mounted on Linux only.
func Small(t testing.TB, _ int64) (dir string, resize func(bytes int64)) {
	t.Skip("SKIP limits: small file systems are mounted on Linux only: run it there, as root")
	return "", nil
}
