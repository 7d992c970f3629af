//go:build !linux || portable

package server

// isStaleMount returns false, because only Linux mounts single files.
func isStaleMount(string) bool { return false }
