package client

import (
	"slices"
	"strconv"
	"testing"

	"qserver/storage/queue"
)

func TestImportSortsItsJobsOnDisk(t *testing.T) {
	jobs, err := newPlannedJobs()
	if err != nil {
		t.Fatal(err)
	}
	defer jobs.file.Close()

	const count = 40_000
	job := func(rank uint64) plannedJob {
		return plannedJob{Queue: 2, Order: rank / 300, Place: rank % 300, ID: count - rank, Supersedes: rank % 3}
	}
	jobs.add(plannedJob{Queue: 1, Order: 9, ID: 1})
	jobs.add(plannedJob{Queue: 3, ID: 1})
	var want []plannedJob
	for i := range uint64(count) {
		want = append(want, job(i))
		jobs.add(job(i * 7919 % count))
		if err := jobs.flushIfFull(); err != nil || len(jobs.pending) > count/2 {
			t.Fatalf("%d jobs are in memory: %v", len(jobs.pending), err)
		}
	}
	if err := jobs.flush(); err != nil {
		t.Fatal(err)
	}

	after := plannedJob{Queue: 2}
	for batch := range slices.Chunk(want, 7000) {
		if got, err := jobs.read(after, 7000); !slices.Equal(got, batch) {
			t.Fatalf("after %v: got %d jobs, %v; want the next %d in order", after, len(got), err, len(batch))
		}
		after = batch[len(batch)-1]
	}
}

func TestImportRemembersOnlySharedKeys(t *testing.T) {
	var rows []*queue.Row
	job := func(id, died uint64, key string) *queue.Row {
		rows = append(rows, &queue.Row{ID: id, Died: died, More: &queue.Fields{Key: key}})
		return rows[len(rows)-1]
	}
	owner := map[string]*queue.Row{"first": job(9, 0, "first")}
	job(1, 0, "first")
	job(2, 0, "last")
	owner["last"] = job(8, 0, "last")
	owner["live"] = job(3, 0, "live")
	for id := uint64(100); id < 10_100; id++ {
		key := strconv.FormatUint(id, 10)
		owner[key] = job(id, 0, key)
	}
	job(7, 1, "live")
	job(6, 1, "live")
	owner["dead"] = job(5, 1, "dead")
	job(4, 1, "dead")

	owners := keyOwners{}
	note := owners.findShared(int64(len(rows)))
	for _, row := range rows {
		note(row)
	}
	for _, row := range rows {
		owners.add(row)
		if keeps := owners.keyOf(row) != ""; keeps != (owner[row.More.Key] == row) {
			t.Errorf("job %d keeps its key %q: %v", row.ID, row.More.Key, keeps)
		}
	}
	if len(owners) > len(rows)/50 {
		t.Errorf("%d of %d keys are in memory", len(owners), len(rows))
	}
}
