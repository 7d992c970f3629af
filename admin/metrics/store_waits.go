package metrics

import (
	"maps"
	"slices"

	"qserver/jobs/storewait"
)

// storeWaitFamilies have one series for each queue and store, however many workers wait.
var storeWaitFamilies = []family[storewait.Summary]{
	{"qserver_queue_store_waiting_workers", "Workers that wait for a store of their application. " +
		"The label worker names one of them. Absent while none waits.", gauge, "",
		one(func(s *storewait.Summary) float64 { return float64(s.Workers) })},
}

// addStoreWaits adds a row for each store in the hints of one queue.
func addStoreWaits(rows *table[storewait.Summary], queueLabel string, hints []storewait.Hint) {
	if len(hints) == 0 {
		return
	}

	byStore := make(map[string][]storewait.Hint)
	for _, hint := range hints {
		byStore[hint.Store] = append(byStore[hint.Store], hint)
	}

	for _, store := range slices.Sorted(maps.Keys(byStore)) {
		summary := storewait.Summarize(byStore[store])
		rows.add(queueLabel+","+labelPair("store", store)+","+labelPair("worker", labelText(summary.Worker)), &summary)
	}
}
