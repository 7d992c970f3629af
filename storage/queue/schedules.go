package queue

import (
	"errors"
	"slices"
)

// Schedule is a recurring job, which enqueues a message at the times of its cron expression. It is immutable: each run
// creates a new Schedule.
type Schedule struct {
	Name       string
	Next       int64  // Unix ms of the next run; 0 if there is none or it is paused
	Last       int64  // Unix ms when it was last due; 0: never
	LastID     uint64 // the message of the last run; 0 if none was enqueued
	SkipMissed bool
	Paused     bool
	Queue      string
	Line       string // see package cron
	Flags      uint32
	Pri        uint32
	TTL        int64 // ms, of each message; 0: none
	Body       []byte

	Runs []ScheduleRun // the last ones, the oldest first; only since this server's start
}

// ScheduleRun is one time at which a schedule was due.
type ScheduleRun struct {
	At int64  // Unix ms
	ID uint64 // of the message; 0 if none was enqueued
}

// runsKept is how many runs of a schedule are remembered.
const runsKept = 20

// Flags of an encoded schedule.
const (
	scheduleSkips  = 1
	schedulePaused = 2
)

// AppendSchedule appends the encoding of a schedule to buf, without its name. Both the log and the tree store it so.
func AppendSchedule(buf []byte, schedule *Schedule) []byte {
	var state uint64
	if schedule.SkipMissed {
		state |= scheduleSkips
	}
	if schedule.Paused {
		state |= schedulePaused
	}

	buf = appendUvarints(buf, uint64(schedule.Next), uint64(schedule.Last), schedule.LastID, state)
	buf = appendUvarints(buf, uint64(schedule.Flags), uint64(schedule.Pri), uint64(schedule.TTL))
	buf = appendBytes(buf, []byte(schedule.Queue))
	buf = appendBytes(buf, []byte(schedule.Line))
	return appendBytes(buf, schedule.Body)
}

// DecodeSchedule decodes a schedule that AppendSchedule has encoded, and gives it this name. The result does not refer
// to value.
func DecodeSchedule(name string, value []byte) (*Schedule, error) {
	dec := decoder{buf: value}
	schedule := &Schedule{Name: name}
	schedule.Next = dec.time()
	schedule.Last = dec.time()
	schedule.LastID = dec.u64()

	state := dec.u64()
	schedule.SkipMissed = state&scheduleSkips != 0
	schedule.Paused = state&schedulePaused != 0

	schedule.Flags = dec.u32()
	schedule.Pri = dec.u32()
	schedule.TTL = dec.time()
	schedule.Queue = string(dec.bytes())
	schedule.Line = string(dec.bytes())
	schedule.Body = slices.Clone(dec.bytes())

	if dec.err == nil && len(dec.buf) > 0 {
		dec.err = errors.New("schedule has trailing bytes")
	}
	return schedule, dec.err
}

// Moved returns a copy of s advanced past a run at last, which enqueued the message id. The copy is due at next. Both
// times are Unix ms.
func (s *Schedule) Moved(next, last int64, id uint64) *Schedule {
	moved := *s
	moved.Next = next
	moved.Last = last
	moved.LastID = id

	// Add the run to a copy of the history, and drop the oldest one if that is full.
	excess := max(0, len(s.Runs)+1-runsKept)
	moved.Runs = slices.Concat(s.Runs[excess:], []ScheduleRun{{At: last, ID: id}})

	return &moved
}

// schedules holds all recurring jobs. A change takes effect as soon as it is proposed.
type schedules struct {
	names sortedMap[string, *Schedule]
	due   sortedSet[*Schedule] // schedules with a next time, the earliest first; nil until the first schedule
	bytes int64
}

// scheduleCost is the approximate memory of a schedule in bytes, with a full history of runs but without its strings
// and body.
const scheduleCost = 600

// Bytes returns the approximate memory that s uses, or 0 if s is nil.
func (s *Schedule) Bytes() int64 {
	if s == nil {
		return 0
	}

	return scheduleCost + int64(len(s.Name)+len(s.Queue)+len(s.Line)+len(s.Body))
}

// lessSchedule orders schedules by their next run, and breaks ties by name.
func lessSchedule(a, b *Schedule) bool {
	if a.Next != b.Next {
		return a.Next < b.Next
	}
	return a.Name < b.Name
}

// RestoreSchedule adds schedule without a record, replacing any schedule of the same name.
func (ix *Index) RestoreSchedule(schedule *Schedule) { ix.schedules.set(schedule) }

// set adds a schedule, replacing any of the same name.
func (all *schedules) set(schedule *Schedule) {
	if all.due == nil {
		all.due = newSortedSet(lessSchedule)
	}

	all.drop(schedule.Name)
	all.names.Set(schedule.Name, schedule)
	all.bytes += schedule.Bytes()

	hasNextRun := schedule.Next != 0
	if hasNextRun {
		all.due.Set(schedule)
	}
}

// drop removes the schedule of this name, if there is one.
func (all *schedules) drop(name string) {
	old := all.get(name)
	if old == nil {
		return
	}

	all.names.Delete(name)
	all.due.Delete(old)
	all.bytes -= old.Bytes()
}

// apply stores the schedule in op, a KindSchedule record from replication or recovery. An empty value deletes it.
func (all *schedules) apply(op *Op) {
	if len(op.Value) == 0 {
		all.drop(string(op.Name))
		return
	}

	schedule, err := DecodeSchedule(string(op.Name), op.Value)
	if err != nil {
		return // cannot happen: DecodeHead has validated it
	}
	all.set(schedule)
}

// advance records op, an enqueue, as a run of the schedule that made it, and moves that schedule on to its next time.
func (all *schedules) advance(op *Op) {
	schedule := all.get(string(op.More.Schedule))
	if schedule == nil {
		return
	}

	advanced := schedule.Moved(op.More.Next, op.Enqueued, op.ID)
	all.set(advanced)
}

// Schedule returns the schedule of this name, or nil.
func (ix *Index) Schedule(name string) *Schedule { return ix.schedules.get(name) }

// get returns the schedule of this name, or nil.
func (all *schedules) get(name string) *Schedule {
	schedule, _ := all.names.Get(name)
	return schedule
}

// Schedules returns all schedules, sorted by name.
func (ix *Index) Schedules() []*Schedule {
	if ix.schedules.due == nil {
		return nil // there has never been a schedule
	}

	return ix.schedules.names.Values()
}

// ScheduleCount returns the number of schedules.
func (ix *Index) ScheduleCount() int {
	return ix.schedules.names.Len()
}

// ScheduleBytes returns the approximate memory of all schedules. CatalogBytes includes it.
func (ix *Index) ScheduleBytes() int64 {
	return ix.schedules.bytes
}

// NextSchedule returns the schedule with the earliest next run, or nil if none has one.
func (ix *Index) NextSchedule() *Schedule {
	if ix.schedules.due == nil {
		return nil
	}

	schedule, _ := ix.schedules.due.Min()
	return schedule
}

// ProposeSchedule adds schedule, replacing any schedule of the same name, and returns the Op that records it.
func (ix *Index) ProposeSchedule(schedule *Schedule) Op {
	ix.schedules.set(schedule)
	return Op{Kind: KindSchedule, Staged: true, Name: []byte(schedule.Name), Value: AppendSchedule(nil, schedule)}
}

// ProposeUnschedule returns the Op that removes the schedule of this name.
func (ix *Index) ProposeUnschedule(name string) Op {
	ix.schedules.drop(name)
	return Op{Kind: KindSchedule, Staged: true, Name: []byte(name)}
}

// MoveSchedule advances a schedule to next, and adds that change to op, which enqueues its message. Using one record
// makes the two atomic (I6).
func (ix *Index) MoveSchedule(op *Op, schedule *Schedule, next int64) {
	op.More = &Fields{Schedule: []byte(schedule.Name), Next: next}
	ix.schedules.advance(op)
}
