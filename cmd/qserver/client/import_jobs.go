package client

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"qserver/cmd/qserver/cli"
	"qserver/storage/tree"
)

// plannedJob refers to a message of the source. Jobs are enqueued by order and then by place, which is how each group
// would deliver them if all were due.
type plannedJob struct {
	Queue uint32
	Order uint64 // its group and priority; see queue.OrderOf
	Place uint64 // its rank among the messages of that order
	ID    uint64

	Supersedes uint64 // the ID of the server's outdated version, or 0
}

// key returns the job's fields in an encoding that sorts as they do.
func (j plannedJob) key() []byte {
	key, _ := binary.Append(nil, binary.BigEndian, j) // which fails only for types without a fixed size
	return key
}

// plannedJobs sorts the jobs that an import will enqueue. It keeps them in a deleted temporary file, as the keys of one
// table, because they need not fit in memory.
type plannedJobs struct {
	file    *tree.Tree
	pending []plannedJob // not in file yet
}

const plannedTable = 0

func newPlannedJobs() (*plannedJobs, error) {
	dir, err := os.MkdirTemp("", "qserver-import-")
	if err != nil {
		return nil, tempFileError(err)
	}
	defer os.RemoveAll(dir)

	tables := []tree.TableSpec{plannedTable: {Name: "jobs", Packable: true}}
	file, err := tree.Open(filepath.Join(dir, "plan"), tree.Options{Tables: tables})
	return &plannedJobs{file: file}, tempFileError(err)
}

// add notes a job. It reaches the file, and so read, only with flush.
func (p *plannedJobs) add(job plannedJob) { p.pending = append(p.pending, job) }

// flushIfFull calls flush once enough jobs are pending to be worth a transaction.
func (p *plannedJobs) flushIfFull() error {
	const maxPending = 16 << 10
	if len(p.pending) < maxPending {
		return nil
	}
	return p.flush()
}

// flush writes the pending jobs.
func (p *plannedJobs) flush() error {
	defer p.file.DropPages()

	err := p.file.Update(func(tx *tree.Tx) error {
		err := tx.Pack()
		for i := 0; err == nil && i < len(p.pending); i++ {
			err = tx.Insert(plannedTable, p.pending[i].key(), nil)
		}
		return err
	})
	p.pending = p.pending[:0]

	const mergeBytes = 2 << 20
	for more := true; more && err == nil; {
		more, err = p.file.Merge(mergeBytes)
	}
	return tempFileError(err)
}

// read returns up to limit jobs that follow after in its queue. For the first ones, set only after.Queue.
func (p *plannedJobs) read(after plannedJob, limit int) (jobs []plannedJob, err error) {
	defer p.file.DropPages()

	from, to := append(after.key(), 0), plannedJob{Queue: after.Queue + 1}.key()
	err = p.file.View(func(view *tree.View) error {
		return view.Scan(plannedTable, from, to, func(key, _ []byte) error {
			if len(jobs) == limit {
				return tree.ErrStop
			}

			jobs = append(jobs, plannedJob{})
			_, err := binary.Decode(key, binary.BigEndian, &jobs[len(jobs)-1])
			return err
		})
	})
	if err == nil && len(jobs) == 0 {
		err = errors.New("the list of jobs to import has ended")
	}
	return jobs, tempFileError(err)
}

// tempFileError adds advice to err, unless it is nil.
func tempFileError(err error) error {
	if err == nil {
		return nil
	}
	return cli.WithCode(cli.ExitCreate, fmt.Errorf("%w; set TMPDIR to a writable directory with more space", err))
}
