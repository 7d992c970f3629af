package client

import (
	"context"
	"slices"

	"qserver/internal/apitypes"
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// selectBatches returns the batches that have their callback or a pending member in the selected queues.
func (im *importer) selectBatches(batches map[uint64]*queue.Batch, selected []schema.Queue) (involved []*queue.Batch) {
	for _, batch := range batches {
		isInvolved := func(q schema.Queue) bool { return q.Name == batch.Queue || batch.Live[q.Num] > 0 }
		if im.queues == nil && im.server.Covers(batch.Queue) || slices.ContainsFunc(selected, isInvolved) {
			involved = append(involved, batch)
		}
	}
	return involved
}

// findLostBatches returns the sorted references of the source's batches, except those that the server has too, and
// those from before -since, which it may have restored and finished.
func (im *importer) findLostBatches(ctx context.Context, batches []*queue.Batch) (references []string) {
	if len(batches) == 0 {
		return nil
	}

	// A user who may import need not be allowed to list. Naming too many batches is then the safe side.
	listed, _ := fetchList[apitypes.Batch](ctx, im.server, batchesPath, "batches")
	openedMS := make(map[uint64]int64)
	for _, batch := range listed {
		openedMS[batch.ID] = batch.OpenedMS
	}

	for _, batch := range batches {
		isOlder := im.since != nil && batch.Opened < im.since.firstMS
		if !isOlder && openedMS[batch.ID] != batch.Opened {
			references = append(references, batch.Queue+":"+batch.Name)
		}
	}
	slices.Sort(references)
	return references
}
