//go:build !linux

package loopfs

import "errors"

var errLinux = errors.New("power cuts need Linux")

// Available returns an error on this system, as do all other functions.
func Available() error { return errLinux }

// A Disk exists only on Linux.
type Disk struct{}

func New(string, int64) (*Disk, error) { return nil, errLinux }
func (*Disk) Path() string             { return "" }
func (*Disk) Sync() error              { return errLinux }
func (*Disk) Cut() error               { return errLinux }
func (*Disk) Remount() error           { return errLinux }
func (*Disk) Close() error             { return errLinux }
