//go:build !linux || portable

package offline

// dropFromPageCache does nothing: a file can be dropped from the page cache only on Linux.
func dropFromPageCache(uintptr) {}
