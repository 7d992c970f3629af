//go:build !linux || portable

package turns

// lowerPriority does nothing, because thread priorities are only used on Linux.
func lowerPriority() {}
