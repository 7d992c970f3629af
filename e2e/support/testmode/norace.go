//go:build !race

package testmode

// Race reports whether the race detector is enabled.
const Race = false
