package client

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/internal/jobinfo"
	"qserver/storage/checkpoint"
	"qserver/storage/folder"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// importBatchBytes is about the size of the bodies that an import reads, checks or sends at once.
const importBatchBytes = 2 << 20

// selectQueues returns the source's queues that -queue selects, sorted by name. It fails if a part of -queue selects
// none. A queue that has exactly the given name comes before a list or a pattern.
func (im *importer) selectQueues() ([]schema.Queue, error) {
	all, err := storedQueues(im.file)
	if err != nil || im.queues == nil {
		return all, err
	}

	isQueue := func(name string) bool {
		return slices.ContainsFunc(all, func(q schema.Queue) bool { return q.Name == name })
	}
	names := []string{*im.queues}
	if !isQueue(*im.queues) {
		names = strings.FieldsFunc(*im.queues, func(char rune) bool { return char == ',' || char == ' ' })
	}

	selected := make(map[string]bool)
	for _, name := range names {
		prefix, hasStar := strings.CutSuffix(name, "*")
		isPattern := hasStar && !isQueue(name)

		found := false
		for _, q := range all {
			if q.Name == name || (isPattern && strings.HasPrefix(q.Name, prefix)) {
				selected[q.Name] = true
				found = true
			}
		}
		if !found {
			err := fmt.Errorf("it has no queue %s; -dry-run without -queue lists those with jobs", cli.Quoted(name))
			return nil, cli.WithCode(cli.ExitNotDone, err)
		}
	}
	return slices.DeleteFunc(all, func(q schema.Queue) bool { return !selected[q.Name] }), nil
}

// storedQueues returns the queues in file, sorted by name.
func storedQueues(file *checkpoint.File) (queues []schema.Queue, err error) {
	err = file.View(func(view *tree.View) error {
		return view.Scan(schema.Queues, nil, nil, func(key, value []byte) error {
			q, err := schema.DecodeQueue(key, value)
			if !q.Forgotten {
				queues = append(queues, q)
			}
			return err
		})
	})

	slices.SortFunc(queues, func(a, b schema.Queue) int { return strings.Compare(a.Name, b.Name) })
	return queues, folder.Classify(err)
}

// readSelected passes the selected messages in one lane of the plan's queue to use, in batches, which may be empty.
func (im *importer) readSelected(plan *importPlan, lane queue.TreeLane, use func([]queue.Row) error) error {
	query := checkpoint.LaneRange{
		Queue: plan.source.Num,
		Lane:  lane,
		Until: math.MaxUint64,
		Match: im.matcher(plan),
		Rows:  apitypes.MaxImportCandidates,
		Bytes: importBatchBytes,
		Cut:   math.MaxInt,
	}

	for {
		found, err := im.file.Search(query)
		if err != nil {
			return folder.Classify(err)
		}
		im.file.DropPages()
		plan.Corrupt += found.Corrupt
		plan.examined += found.Searched

		if err := use(found.Rows); err != nil || found.Done {
			return err
		}
		query.From = found.Next
	}
}

// matcher returns a predicate for the messages of the plan's queue that the flags select. It counts those that it
// leaves out because they are dead letters, or because their body cannot be searched.
func (im *importer) matcher(plan *importPlan) func(*queue.Row) bool {
	filter := im.selected.Filter
	var search jobinfo.Search
	if filter.Search != nil {
		search = im.selected.search()
	}

	return func(row *queue.Row) bool {
		switch {
		case row.Died == 0 && row.Stamp() <= plan.source.PurgedID:
			return false
		case filter.Group != nil && fieldsOf(row).GroupName != *filter.Group:
			return false
		case filter.Class != nil && string(jobinfo.AppendClass(nil, row.Body)) != *filter.Class:
			return false
		}

		if filter.Search != nil {
			result := search.Check(row.Body, row.Flags)
			if result.Unread {
				plan.Unread++
			}
			if !result.Matched {
				return false
			}
		}

		if row.Died != 0 && !im.dead {
			plan.DeadLeftOut++
			return false
		}
		return true
	}
}

// fieldsOf returns the optional fields of row, which are zero if it has none.
func fieldsOf(row *queue.Row) queue.Fields {
	if row.More == nil {
		return queue.Fields{}
	}
	return *row.More
}
