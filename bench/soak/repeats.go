package soak

import "fmt"

// A run is a delivery of a job that its worker has finished.
type run struct {
	restartEpoch int64 // the value of Workload.restartEpoch when the job was requested
	acked        bool
}

// beginRun records a run, and returns an error if it repeats the job without a cause. A restart is a cause, except after an ack
// that a single server has confirmed: only a cluster confirms acks that a killed process can lose.
func (w *Workload) beginRun(job int, restartEpoch int64) (*run, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	previous := w.runs[job]
	next := &run{restartEpoch: restartEpoch}
	w.runs[job] = next

	switch {
	case previous == nil:
		return next, nil
	case !w.disturbedSince(previous.restartEpoch):
		return next, fmt.Errorf("%w: job %d ran again with no restart since its last run", errWrong, job)
	case previous.acked && len(w.Addresses) == 1:
		return next, fmt.Errorf("%w: job %d ran again after its ack was confirmed", errWrong, job)
	}
	return next, nil
}

// confirmAck records that the server has confirmed a run's ack, so that beginRun can judge a repeat of the job.
func (w *Workload) confirmAck(jobRun *run) {
	w.mu.Lock()
	defer w.mu.Unlock()
	jobRun.acked = true
}

// disturbedSince reports whether Disturb has been active since w.restartEpoch had the value `before`. That counter is
// atomic, so no lock is needed, and it is odd during Disturb.
func (w *Workload) disturbedSince(before int64) bool {
	wasRestarting := before%2 == 1
	return wasRestarting || before != w.restartEpoch.Load()
}
