//go:build !linux || portable

package turns

// yieldCores does nothing: only Linux has priorities of threads.
func yieldCores() {}
