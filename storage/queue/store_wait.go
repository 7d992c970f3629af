package queue

import "qserver/jobs/storewait"

// StoreWaits returns the hints of the workers that wait for a store. The index only counts their memory.
func (ix *Index) StoreWaits() *storewait.Table { return &ix.storeWaits }
