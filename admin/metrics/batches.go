package metrics

import "qserver/storage"

var batchFamilies = []family[storage.BatchUsage]{
	{"qserver_batches", "Unfinished batches.", gauge, "",
		one(func(u *storage.BatchUsage) float64 { return float64(u.Count) })},
	{"qserver_oldest_batch_age_seconds", "Time since the oldest unfinished batch was opened, or 0 if there is none.", gauge, "",
		one(func(u *storage.BatchUsage) float64 { return u.Oldest.Seconds() })},
	{"qserver_waiting_callbacks", "Callbacks of batches that are due but refused, as by a full or paused queue.", gauge, "",
		one(func(u *storage.BatchUsage) float64 { return float64(u.Waiting) })},
}

// collectBatches emits the totals of the unfinished batches.
func collectBatches(metrics emitter, source Source) {
	var total storage.BatchUsage
	for _, usage := range source.BatchUsageByQueue() {
		total.Count += usage.Count
		total.Oldest = max(total.Oldest, usage.Oldest)
		total.Waiting += usage.Waiting
	}

	emit(metrics, batchFamilies, &total)
}
