//go:build !linux || portable

package datadir

// cacheID returns "", because only on Linux can the page cache be identified.
func cacheID(string) string { return "" }
