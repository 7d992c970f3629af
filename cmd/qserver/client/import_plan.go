package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
)

// importPlan is what an import does for one queue.
type importPlan struct {
	Queue string `json:"queue"`
	To    string `json:"to"` // the queue that gets the jobs
	importCounts

	source  schema.Queue
	keys    keyOwners
	since   *importCutoff           // the queue's own copy; nil selects all
	batches map[uint64]*queue.Batch // the unfinished ones of the source, by ID
	jobs    *plannedJobs            // receives the missing ones; shared by all plans

	samples, replacedSamples, tooLargeSamples []apitypes.Message

	takenKeys firstLines // of the jobs that are skipped because the server has another one with their key
}

// isOlder reports whether row was enqueued before -since.
func (p *importPlan) isOlder(row *queue.Row) bool { return p.since != nil && p.since.isOlder(row) }

// plan finds out which of the selected jobs the server lacks.
func (im *importer) plan(ctx context.Context) error {
	queues, err := im.selectQueues()
	if err != nil {
		return err
	}

	// In one queue, the job keys and groups of several would collide.
	if im.to != nil && len(queues) > 1 {
		return cli.UsageError("-to takes the jobs of one queue, but %d are selected: name one with -queue", len(queues))
	}

	if im.restoredID, err = im.file.RestoredID(); err != nil {
		return datadir.Classify(err)
	}

	batches, err := im.file.JobBatches()
	if err != nil {
		return datadir.Classify(err)
	}
	involved := im.selectBatches(batches, queues)
	im.batchesLeftOut = int64(len(involved))
	im.lostBatches = im.findLostBatches(ctx, involved)

	im.plans = []*importPlan{}
	for _, source := range queues {
		plan := &importPlan{Queue: source.Name, To: source.Name, source: source, keys: keyOwners{}, batches: batches}
		plan.jobs = im.jobs
		if im.to != nil {
			plan.To = *im.to
		}
		if im.since != nil {
			plan.since = new(*im.since)
		}

		if err := im.planQueue(ctx, plan); err != nil {
			return fmt.Errorf("queue %s: %w", cli.Quoted(source.Name), err)
		}

		if plan.importCounts != (importCounts{}) || im.queues != nil {
			im.plans = append(im.plans, plan)
		}
	}
	return im.jobs.flush()
}

// planQueue fills in the plan of one queue.
func (im *importer) planQueue(ctx context.Context, plan *importPlan) error {
	var examined int64
	jobCount := plan.source.Totals.Live + plan.source.Totals.Dead
	showProgress := func(found checkpoint.Found) error {
		const passes = 2
		examined += found.Searched
		im.progress.Report("comparing "+cli.Quoted(plan.Queue), examined, passes*jobCount)
		return context.Cause(ctx)
	}

	noteKey := plan.keys.findShared(jobCount)
	note := func(row *queue.Row) bool {
		noteKey(row)
		if plan.since != nil {
			plan.since.note(row)
		}
		return false
	}
	if err := im.scan(&plan.source, note, showProgress); err != nil {
		return err
	}

	isSelected := im.matcher(plan)
	match := func(row *queue.Row) bool {
		plan.keys.add(row)
		return isSelected(row)
	}
	return im.scan(&plan.source, match, func(found checkpoint.Found) error {
		plan.Corrupt += found.Corrupt
		if err := im.check(ctx, plan, found.Rows); err != nil {
			return err
		}
		return cmp.Or(im.jobs.flushIfFull(), showProgress(found))
	})
}

// check asks the server about rows, and adds its answers to plan.
func (im *importer) check(ctx context.Context, plan *importPlan, rows []queue.Row) error {
	if len(rows) == 0 {
		return nil
	}

	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	for i := range rows {
		if err := encoder.Encode(im.candidate(&rows[i], plan)); err != nil {
			return err
		}
	}

	var checked apitypes.ImportChecked
	err := im.outlastFailover(ctx, func(ctx context.Context) error {
		return postLines(ctx, im.server, queuePath(plan.To, "import-check"), lines.Bytes(), &checked)
	})
	if err != nil {
		return err
	}
	if len(checked.Results) != len(rows) {
		err := fmt.Errorf("%d results for %d messages", len(checked.Results), len(rows))
		return remote.NoAdminPort(im.server.CurrentNode(), err)
	}

	for i, result := range checked.Results {
		maxItemSize := cmp.Or(checked.MaxItemSize, math.MaxInt64)
		if i < len(checked.Inherited) && im.isNewerVersion(plan, &rows[i], checked.Inherited[i]) {
			plan.Selected++
			plan.addMissing(&rows[i], im.stateOf(&rows[i]), maxItemSize, checked.Inherited[i])
			continue
		}

		if err := im.addToPlan(plan, &rows[i], result, maxItemSize); err != nil {
			return err
		}
	}
	return nil
}

// isNewerVersion reports whether row has replaced the server's job inheritedID, which has the same key. That is known
// only after a restore: the server's job is as the backup had it, and the source has continued from that backup.
func (im *importer) isNewerVersion(plan *importPlan, row *queue.Row, inheritedID uint64) bool {
	if inheritedID == 0 || plan.since == nil || plan.To != plan.Queue {
		return false
	}

	isFromBackup := inheritedID < plan.since.backupID
	sourceIsLater := im.file.Base().NextID >= plan.since.backupID
	mayHaveChanged := row.ID >= im.restoredID // otherwise it is as the source's own backup had it, which may be older
	return isFromBackup && sourceIsLater && mayHaveChanged && row.ID >= inheritedID && row.Died == 0
}

// candidate returns what identifies row to the server. The dedup ID is the same in every backup that has the job.
func (im *importer) candidate(row *queue.Row, plan *importPlan) *apitypes.ImportCandidate {
	checksum := crc32.ChecksumIEEE(row.Body)
	dedup := fmt.Sprintf("import-%x-%x-%x", row.ID, row.Enqueued, checksum)
	if im.again != nil {
		dedup += fmt.Sprintf("-%x", crc32.ChecksumIEEE([]byte(*im.again)))
	}

	key := plan.keys.keyOf(row)
	if im.staysDead(row) {
		key = "" // a dead letter does not compete for its key
	}

	expiresMS := row.Expire
	if row.HasExpired() {
		expiresMS = row.More.Died // it is skipped, like a job that has expired since the backup
	}

	return &apitypes.ImportCandidate{
		ID:         row.ID,
		EnqueuedMS: row.Enqueued,
		Priority:   row.Pri,
		Group:      fieldsOf(row).GroupName,
		Key:        key,
		ExpiresMS:  expiresMS,
		Checksum:   checksum,
		Dedup:      dedup,
		Dead:       im.staysDead(row),
	}
}

// addToPlan counts row under the server's result, and plans its import if it is missing.
func (im *importer) addToPlan(p *importPlan, row *queue.Row, result apitypes.ImportResult, maxItemSize int64) error {
	if result == apitypes.ImportMissing && p.keys.isSuperseded(row) {
		result = apitypes.ImportReplaced
	}

	p.Selected++
	switch result {
	case apitypes.ImportMissing:
		p.addMissing(row, im.stateOf(row), maxItemSize, 0 /* supersedes */)
	case apitypes.ImportRepeated:
		p.Repeated++
	case apitypes.ImportPresent:
		p.Present++
	case apitypes.ImportExpired:
		p.Expired++
	case apitypes.ImportReplaced:
		p.Replaced++
		if key := p.keys.keyOf(row); key != "" && !im.staysDead(row) {
			p.takenKeys.add(key)
		}
		p.replacedSamples = appendSample(p.replacedSamples, row, im.stateOf(row))
	default:
		return fmt.Errorf("the server's result %q is unknown; use the server's version of qserver", result)
	}
	return nil
}

// addMissing plans the import of row, unless the server would refuse it, and so stop every attempt at that job.
func (p *importPlan) addMissing(row *queue.Row, state importStates, maxItemSize int64, supersedes uint64) {
	if int64(len(row.Body)) > maxItemSize {
		p.TooLarge++
		p.tooLargeSamples = appendSample(p.tooLargeSamples, row, state)
		return
	}

	p.Missing++
	switch state {
	case importReady:
		p.Ready++
	case importDead:
		p.Dead++
	default:
		p.Delayed++
	}

	isDue := row.Due <= time.Now().UnixMilli()
	if state.has(importDelayed) && isDue {
		p.BecameDue++
	}
	if supersedes != 0 {
		p.Outdated++
	} else if p.isOlder(row) {
		p.OlderKeyed++
	}
	if fieldsOf(row).Holds && !isDue {
		p.Early++
	}
	if p.batches[fieldsOf(row).Batch] != nil {
		p.Members++
	}
	if fieldsOf(row).BatchResult != nil {
		p.Callbacks++
	}

	p.samples = appendSample(p.samples, row, state)
	place := cmp.Or(row.Position(), row.ID)
	p.jobs.add(plannedJob{Queue: p.source.Num, Order: row.Order(), Place: place, ID: row.ID, Supersedes: supersedes})
}
