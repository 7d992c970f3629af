package client

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/jobs/jobinfo"
	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

// selectQueues returns the source's queues that -queue selects, sorted by name. It fails if a part of -queue selects
// none. A queue that has exactly the given name comes before a list or a pattern. Queues outside the prefix of
// QSERVER_URL are never selected.
func (im *importer) selectQueues() ([]schema.Queue, error) {
	all, err := storedQueues(im.file)
	if err != nil {
		return nil, err
	}
	if im.queues == nil && im.server.Prefix() == "" {
		return all, nil
	}

	list := "*"
	if im.queues != nil {
		list = *im.queues
	}

	isQueue := func(name string) bool {
		return slices.ContainsFunc(all, func(q schema.Queue) bool { return q.Name == name })
	}
	names := []string{list}
	if !isQueue(im.server.Prefix() + list) {
		names = value.SplitList(list)
	}

	selected := make(map[string]bool)
	for _, typed := range names {
		name, err := im.server.StoredQueue(typed)
		if err != nil {
			return nil, err
		}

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
	return queues, datadir.Classify(err)
}

// scan reads the messages of a queue in steps, and passes what each step has found to use. It returns only the messages
// that match accepts, and never offers it a purged one.
func (im *importer) scan(q *schema.Queue, match func(*queue.Row) bool, use func(checkpoint.Found) error) error {
	const stepBytes = 8 << 20
	for _, lane := range []queue.TreeLane{queue.LaneReady, queue.LaneDelayed, queue.LaneDead} {
		query := checkpoint.LaneRange{
			Queue: q.Num,
			Lane:  lane,
			Until: math.MaxUint64,
			Match: func(row *queue.Row) bool { return (row.Died != 0 || row.Stamp() > q.PurgedID) && match(row) },
			Rows:  apitypes.MaxImportCandidates,
			Bytes: stepBytes,
			Cut:   math.MaxInt,
		}

		for done := false; !done; {
			found, err := im.file.Search(query)
			if err != nil {
				return datadir.Classify(err)
			}
			im.file.DropPages()

			if err := use(found); err != nil {
				return err
			}
			query.From, done = found.Next, found.Done
		}
	}
	return nil
}

// matcher returns a predicate for the messages of the plan's queue that the flags select. It counts those that it
// leaves out because of their age or state, or because their body cannot be searched.
func (im *importer) matcher(plan *importPlan) func(*queue.Row) bool {
	filter := im.selected.Filter
	var search jobinfo.Search
	if filter.Search != nil {
		search = im.selected.search()
	}

	return func(row *queue.Row) bool {
		switch {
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

		// A job that is replaced by its key keeps its ID and its enqueue time, so an older one may have a newer body.
		isOlder := plan.isOlder(row) && fieldsOf(row).Key == ""

		switch state := im.stateOf(row); {
		case isOlder:
			plan.OlderLeftOut++
		case im.states.has(state):
			return true
		case state == importDead:
			plan.DeadLeftOut++
		default:
			plan.LiveLeftOut++
		}
		return false
	}
}

// fieldsOf returns the optional fields of row, which are zero if it has none.
func fieldsOf(row *queue.Row) queue.Fields {
	if row.More == nil {
		return queue.Fields{}
	}
	return *row.More
}
