package tree

import (
	"os"
	"testing"
)

// FailRescue makes the rewriting of the meta page after a failed commit fail too, until the test ends.
func (t *Tree) FailRescue(test *testing.T) {
	readOnly, err := os.Open(t.path)
	if err != nil {
		test.Fatal(err)
	}
	test.Cleanup(func() { _ = readOnly.Close() })

	t.handle.file = readOnly // bbolt keeps its own reference to the writable file
}
