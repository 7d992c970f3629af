//go:build !linux || portable

package ulog

import "qserver/internal/fsync"

// Allocate writes zeros, because there is no portable call that reserves blocks.
func (f osFile) Allocate(size int64) error { return f.extend(size) }

// Sync makes the file durable with fsync, or with F_FULLFSYNC on darwin.
func (f osFile) Sync() error { return fsync.File(f.File) }
