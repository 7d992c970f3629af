package client

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"hash/maphash"
	"net/http"
	"slices"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// importPlan is what an import does for one queue.
type importPlan struct {
	Queue string `json:"queue"`
	importCounts

	source   schema.Queue
	examined int64
	jobs     []plannedJob // the missing ones, in the order in which they are enqueued

	// heldUntil has the due time of the retry for which an ordered group waits, by the group's name. An enqueue cannot
	// hold a group, so the jobs behind the retry are delayed as long.
	heldUntil map[string]int64

	samples, replacedSamples []apitypes.Message
}

// plannedJob refers to a message of the source.
type plannedJob struct {
	id    uint64
	order uint64 // its group and priority; see queue.OrderOf
	place uint64 // its rank among the messages of that order
	key   uint64 // a hash of its job key, or 0 to enqueue it without one
}

var jobKeySeed = maphash.MakeSeed()

// plan finds out which of the selected jobs the server lacks.
func (im *importer) plan(ctx context.Context) error {
	queues, err := im.selectQueues()
	if err != nil {
		return err
	}

	im.plans = []*importPlan{}
	for _, source := range queues {
		plan := &importPlan{Queue: source.Name, source: source, heldUntil: make(map[string]int64)}
		for _, lane := range []queue.TreeLane{queue.LaneReady, queue.LaneDelayed, queue.LaneDead} {
			err := im.readSelected(plan, lane, func(rows []queue.Row) error { return im.check(ctx, plan, rows) })
			if err != nil {
				return fmt.Errorf("queue %s: %w", cli.Quoted(source.Name), err)
			}
		}

		plan.arrange()
		if plan.importCounts != (importCounts{}) || im.queues != nil {
			im.plans = append(im.plans, plan)
		}
	}
	return nil
}

// check asks the server about rows, and adds its answers to plan.
func (im *importer) check(ctx context.Context, plan *importPlan, rows []queue.Row) error {
	im.progress.Report("comparing "+cli.Quoted(plan.Queue), plan.examined, plan.source.Totals.Live+plan.source.Totals.Dead)
	if len(rows) == 0 {
		return nil
	}

	request := apitypes.ImportCheck{Messages: make([]apitypes.ImportCandidate, len(rows))}
	for i := range rows {
		request.Messages[i] = im.candidate(&rows[i])
	}

	var checked apitypes.ImportChecked
	err := im.outlastFailover(ctx, func() error {
		return im.server.Send(ctx, http.MethodPost, queuePath(plan.Queue, "import-check"), request, &checked)
	})
	if remote.RefusedAs(err, apitypes.CodeUnsupported) {
		return tooOldError("import jobs")
	}
	if err != nil {
		return err
	}
	if len(checked.Results) != len(rows) {
		err := fmt.Errorf("%d results for %d messages", len(checked.Results), len(rows))
		return remote.NoAdminPort(im.server.CurrentNode(), err)
	}

	for i, result := range checked.Results {
		if err := plan.add(&rows[i], result); err != nil {
			return err
		}
	}
	return nil
}

// candidate returns what identifies row to the server. The dedup ID is the same in every backup that has the job.
func (im *importer) candidate(row *queue.Row) apitypes.ImportCandidate {
	checksum := crc32.ChecksumIEEE(row.Body)
	dedup := fmt.Sprintf("import-%x-%x-%x", row.ID, row.Enqueued, checksum)
	if im.again != nil {
		dedup += fmt.Sprintf("-%x", crc32.ChecksumIEEE([]byte(*im.again)))
	}

	fields := fieldsOf(row)
	return apitypes.ImportCandidate{
		ID:         row.ID,
		EnqueuedMS: row.Enqueued,
		Priority:   row.Pri,
		Group:      fields.GroupName,
		Key:        fields.Key,
		ExpiresMS:  row.Expire,
		Checksum:   checksum,
		Dedup:      dedup,
	}
}

// add counts row under the server's result, and plans its import if it is missing.
func (p *importPlan) add(row *queue.Row, result apitypes.ImportResult) error {
	p.Selected++
	switch result {
	case apitypes.ImportMissing:
		p.addMissing(row)
		p.noteHold(row)
	case apitypes.ImportRepeated:
		p.Repeated++
		p.noteHold(row)
	case apitypes.ImportPresent:
		p.Present++
	case apitypes.ImportExpired:
		p.Expired++
	case apitypes.ImportReplaced:
		p.Replaced++
		p.replacedSamples = appendSample(p.replacedSamples, row)
	default:
		return fmt.Errorf("the server's result %q is unknown; use the server's version of qserver", result)
	}
	return nil
}

func (p *importPlan) addMissing(row *queue.Row) {
	p.Missing++
	if row.Died != 0 {
		p.Dead++
	}
	p.samples = appendSample(p.samples, row)

	job := plannedJob{id: row.ID, order: row.Order(), place: cmp.Or(row.Position(), row.ID)}
	if key := fieldsOf(row).Key; key != "" {
		job.key = maphash.String(jobKeySeed, key) | 1
	}
	p.jobs = append(p.jobs, job)
}

// noteHold notes until when row, whose copy the server has or will get, holds its group.
func (p *importPlan) noteHold(row *queue.Row) {
	if fields := fieldsOf(row); fields.Holds && row.Died == 0 && row.Due != 0 {
		p.heldUntil[fields.GroupName] = max(p.heldUntil[fields.GroupName], row.Due)
	}
}

// arrange sorts the jobs as their queue would deliver them if all were due. Of several with one key, only the newest
// keeps it, because the server would refuse the others.
func (p *importPlan) arrange() {
	slices.SortFunc(p.jobs, func(a, b plannedJob) int {
		return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.id, b.id))
	})
	for i := 1; i < len(p.jobs); i++ {
		if p.jobs[i-1].key == p.jobs[i].key {
			p.jobs[i-1].key = 0
		}
	}

	slices.SortFunc(p.jobs, func(a, b plannedJob) int {
		return cmp.Or(cmp.Compare(a.order, b.order), cmp.Compare(a.place, b.place))
	})
}
