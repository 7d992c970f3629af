//go:build !portable

package datadir

import "testing"

// Like NFS and FUSE, procfs has a mount ID, and is not known to need a new mount after a failure.
func TestCacheOfAnUnknownFileSystemHasNoID(t *testing.T) {
	if id := cacheID("/proc"); id != "" {
		t.Errorf("got %q, want no ID", id)
	}
}
