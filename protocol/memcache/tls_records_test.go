package memcache

import (
	"errors"
	"testing"
)

// Each key update that a peer requests adds a record, whether or not the peer reads.
func TestUnreadRecordsAreBounded(t *testing.T) {
	var records cipher
	response := make([]byte, 27)

	var err error
	for err == nil && len(records.unsent()) < 2*maxOutgoing {
		_, err = records.Write(response)
	}

	if !errors.Is(err, errUnreadRecords) {
		t.Errorf("with %d unsent bytes, Write returned %v, want %v", len(records.unsent()), err, errUnreadRecords)
	}
}
