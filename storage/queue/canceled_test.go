package queue

import "testing"

func TestCanceledReceiptsAreForgotten(t *testing.T) {
	ix := NewIndex()
	before := ix.QueueBytes()
	const last = 2*maxRecentReceipts + 2
	for receipt := range uint64(last) {
		ix.canceled.add(receipt + 1)
	}

	for receipt, want := range map[uint64]bool{last - maxRecentReceipts: false, last - maxRecentReceipts + 1: true, last: true} {
		if got := ix.WasCanceled(receipt); got != want {
			t.Errorf("WasCanceled(%d) = %v, want %v", receipt, got, want)
		}
	}
	if got := ix.QueueBytes() - before; got < 8*maxRecentReceipts {
		t.Errorf("%d receipts count as only %d bytes", maxRecentReceipts, got)
	}

	ix.StepDown()
	ix.ResumeLeases()
	if ix.WasCanceled(last) {
		t.Error("a new leader reports a cancellation from its earlier term, which may never have committed")
	}
}
