package loopfs

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestVerifyAcceptsOnlyTheRootOfItsOwnImage(t *testing.T) {
	host, loop := unix.Mkdev(254, 0), unix.Mkdev(loopMajor, 3)
	own := identity{path: fileID{loop, rootInode}, image: fileID{host, 77}, device: loop, backing: fileID{host, 77}}
	if err := own.verify(); err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		change func(*identity)
		want   string
	}{
		"not mounted":         {func(id *identity) { id.path = fileID{host, 78} }, "another device"},
		"the host's root":     {func(id *identity) { id.path.device = host }, "another device"},
		"another loop mount":  {func(id *identity) { id.path.device = unix.Mkdev(loopMajor, 4) }, "another device"},
		"a subdirectory":      {func(id *identity) { id.path.inode = 12 }, "not the root"},
		"a reassigned device": {func(id *identity) { id.backing.inode++ }, "another image"},
		"a real disk":         {func(id *identity) { id.device, id.path.device = host, host }, "not a loop device"},
		"nothing known":       {func(id *identity) { *id = identity{} }, "not a loop device"},
	} {
		id := own
		tt.change(&id)
		if err := id.verify(); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
	}
}
