package attempts

import (
	"bytes"
	"math"
	"qserver/jobs/jobinfo"
	"time"
)

// Callers must not hold Classes.mu, which a Recorder takes while the store's lock is held.

const (
	maxBodyBytes = 3328 << 10 // of kept bodies; under 5 MiB with their table and the allocator's rounding
	largeBody    = 4 << 10
	bodyCost     = 160 // overhead charged for each body, which also limits the length of Recorder.bodies
)

// Note holds what was known when a delivery began. A reservation keeps it because the message's body has often been
// evicted from memory by the time the delivery ends.
type Note struct {
	class    *name  // nil: none. Guarded by Classes.mu
	waited   uint32 // ms, or seconds if longWait
	bodySlot uint16 // 1 + its index in Recorder.bodies; 0: not kept
	ended    bool   // written under both Classes.mu and the store's lock

	longWait bool
}

// NewNote returns the Note for a new delivery. wait is how long its message has waited.
func NewNote(wait time.Duration) Note {
	waitMS := max(0, wait.Milliseconds())
	if waitMS > math.MaxUint32 { // about 50 days, so store seconds instead
		return Note{waited: uint32(wait / time.Second), longWait: true}
	}
	return Note{waited: uint32(waitMS)}
}

// wait returns how long the message had waited when its delivery began.
func (n *Note) wait() time.Duration {
	if n.longWait {
		return time.Duration(n.waited) * time.Second
	}
	return time.Duration(n.waited) * time.Millisecond
}

// Ended reports whether the delivery was recorded or discarded.
func (n *Note) Ended() bool { return n.ended }

// Recorder tracks deliveries from start to end. Callers of its methods must hold the store's lock.
type Recorder struct {
	Classes *Classes
	Log     Log // nil: off

	bodies       [][]byte
	freeSlots    []uint16 // unused values of Note.bodySlot
	bodyBytes    int
	scratchEntry Ended // a local variable would be allocated for each Log.Add

	// The arguments of the last SetRunTime. They are kept here because a field in Note would enlarge every reservation.
	runTimeOwner *Note
	runTime      time.Duration
}

// SetRunTime notes how long a job ran according to its worker. End must follow before the store is unlocked, and counts
// the rest of the delivery as waiting.
func (r *Recorder) SetRunTime(delivery *Note, runTime time.Duration) {
	r.runTimeOwner = delivery
	r.runTime = runTime
}

// Keep retains up to jobinfo.MaxInput bytes of a delivery's body for the job log. It does nothing if the log is off or
// the memory limit would be exceeded. The caller must not modify body afterwards.
func (r *Recorder) Keep(delivery *Note, body []byte) {
	if r.Log == nil || body == nil {
		return
	}
	alreadyKept := delivery.bodySlot != 0
	if delivery.ended || alreadyKept {
		return
	}

	capacity := maxBodyBytes
	if cap(body) > largeBody {
		capacity /= 2 // a few long jobs with large bodies must not cost all others their arguments
	}
	cost := bodyCost + min(cap(body), jobinfo.MaxInput)
	if r.bodyBytes+cost > capacity {
		return
	}

	if cap(body) > jobinfo.MaxInput {
		body = CopyBody(body) // a subslice would keep the whole buffer alive
	}

	delivery.bodySlot = r.allocateBodySlot()
	r.bodies[delivery.bodySlot-1] = body
	r.bodyBytes += bodyCost + cap(body)
}

// CopyBody returns a copy of as much of body as the job log reads.
func CopyBody(body []byte) []byte { return bytes.Clone(body[:min(len(body), jobinfo.MaxInput)]) }

// allocateBodySlot returns the number of a free slot in r.bodies. Slots count from 1, because 0 in Note.bodySlot means
// that no body is kept.
func (r *Recorder) allocateBodySlot() uint16 {
	if last := len(r.freeSlots) - 1; last >= 0 {
		slot := r.freeSlots[last]
		r.freeSlots = r.freeSlots[:last]
		return slot
	}

	r.bodies = append(r.bodies, nil)
	return uint16(len(r.bodies))
}

// End records the end of a delivery in the statistics and the job log. It fills in result.Wait and result.Class.
// result.Body, which may be nil, is logged only if Keep has not retained a body.
func (r *Recorder) End(delivery *Note, result *Ended, failed bool) {
	result.Wait = delivery.wait()

	// If the worker has reported this job's run time (see SetRunTime), the rest of the reservation counts as
	// waiting.
	if r.runTimeOwner == delivery {
		reservedFor := result.Run
		result.Run = min(r.runTime, reservedFor)
		result.Wait += reservedFor - result.Run
		r.runTimeOwner = nil
	}

	result.Class = r.Classes.end(delivery, result, failed)
	r.log(delivery, result)
	r.dropBody(delivery)
}

// Discard ends a Note without a record: no client received the message, or the delivery continues on another server.
func (r *Recorder) Discard(delivery *Note) {
	const failed = false
	r.Classes.end(delivery, &Ended{}, failed) // a result without an outcome is not counted
	r.dropBody(delivery)
}

// log passes a copy of result to the job log, if there is one, with the body that was kept for delivery. Log.Add takes
// the job log's own mutex, and does no I/O.
func (r *Recorder) log(delivery *Note, result *Ended) {
	if r.Log == nil {
		return
	}

	// A local copy would escape to the heap, so reuse a field.
	r.scratchEntry = *result
	if delivery.bodySlot != 0 {
		r.scratchEntry.Body = r.bodies[delivery.bodySlot-1] // slots count from 1
	} else if cap(result.Body) > jobinfo.MaxInput {
		r.scratchEntry.Body = nil // the log's queue would keep the whole large buffer alive
	}
	r.scratchEntry.NoBody = r.scratchEntry.Body == nil

	r.Log.Add(&r.scratchEntry)
	r.scratchEntry = Ended{} // lets the body be garbage collected
}

// Event passes an entry that is not an attempt to the job log, which must be on. No statistic counts it. The caller
// must not modify its body afterwards.
func (r *Recorder) Event(event *Ended) {
	r.scratchEntry = *event
	r.scratchEntry.Body = event.Body[:min(len(event.Body), jobinfo.MaxInput)]
	r.Log.Add(&r.scratchEntry)
	r.scratchEntry = Ended{}
}

// dropBody frees the body that Keep has retained for a delivery, if any, and makes its slot available again.
func (r *Recorder) dropBody(delivery *Note) {
	if delivery.bodySlot == 0 {
		return
	}

	index := delivery.bodySlot - 1 // slots count from 1
	r.bodyBytes -= bodyCost + cap(r.bodies[index])
	r.bodies[index] = nil

	r.freeSlots = append(r.freeSlots, delivery.bodySlot)
	delivery.bodySlot = 0
}

// Bytes returns the memory of the kept bodies, which have their own limit.
func (r *Recorder) Bytes() int64 { return int64(r.bodyBytes) }
