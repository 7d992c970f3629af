package api

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
)

const (
	// maxRecurringJobBytes is the size of the largest request that changes a recurring job. A message of 64 KiB takes
	// six times as much as JSON if all of its bytes are escaped.
	maxRecurringJobBytes = 512 << 10

	upcomingRuns = 24 // number of upcoming runs listed for each job
)

type recurringJobJSON apitypes.RecurringJob

// recurringJobRequest tells a missing body from an empty one.
type recurringJobRequest struct {
	recurringJobJSON
	Body *string `json:"body"`
}

// recurringJobToJSON converts a recurring job to its JSON form, with times in the job's time zone.
func recurringJobToJSON(job *storage.RecurringJob) recurringJobJSON {
	zone := time.UTC
	if spec, err := job.Spec(); err == nil {
		zone = spec.Zone()
	}

	inZone := func(t time.Time) time.Time {
		if t.IsZero() {
			return t
		}
		return t.In(zone).Truncate(time.Second)
	}

	result := recurringJobJSON{
		Name:       job.Name,
		Queue:      validUTF8(job.Queue),
		Escaped:    escapeName(job.Queue),
		Line:       job.Line,
		Flags:      job.Flags,
		Priority:   &job.Priority,
		TTLMS:      job.TTL.Milliseconds(),
		Missed:     "once",
		Paused:     &job.Paused,
		Next:       inZone(job.Next),
		Last:       inZone(job.Last),
		LastID:     job.LastID,
		LegacyDays: job.LegacyDays,
	}
	if job.SkipMissed {
		result.Missed = "skip"
	}

	// A body that is empty or not valid UTF-8 has no text, and is sent as base64.
	result.Body = bodyText(job.Body)
	if result.Body == "" {
		result.Base64 = nonNil(job.Body)
	}
	return result
}

// toRecurringJob validates j and converts it into the store's form. name is the job's name from the URL.
func (j *recurringJobRequest) toRecurringJob(name string) (storage.RecurringJob, error) {
	queue, err := queueName(j.Queue, j.Escaped)
	if err != nil {
		return storage.RecurringJob{}, err
	}
	if err := j.validate(name); err != nil {
		return storage.RecurringJob{}, err
	}

	job := storage.RecurringJob{
		Name:       name,
		Queue:      queue,
		Line:       j.Line,
		Body:       j.Base64,
		Flags:      j.Flags,
		Priority:   storage.DefaultPriority,
		TTL:        time.Duration(j.TTLMS) * time.Millisecond,
		SkipMissed: j.Missed == "skip",
	}
	if j.Priority != nil {
		job.Priority = *j.Priority
	}
	if len(job.Body) == 0 && j.Body != nil {
		job.Body = []byte(*j.Body)
	}

	spec, err := job.Spec()
	if err != nil {
		return job, nil // the store reports an invalid line
	}
	return job, spec.CheckZone()
}

// validate checks that the fields of j are in range, and agree with each other and with the name from the URL.
func (j *recurringJobRequest) validate(name string) error {
	knownMissed := j.Missed == "once" || j.Missed == "skip"

	switch {
	case j.Name != "" && j.Name != name:
		return errors.New("the name in the body does not match the name in the URL")
	case j.Body != nil && *j.Body != "" && len(j.Base64) > 0:
		return errors.New("give body or body_base64, not both")
	case j.TTLMS < 0 || j.TTLMS > hundredYears.Milliseconds():
		return errors.New("ttl_ms must be 0 to 100 years")
	case j.Missed != "" && !knownMissed:
		return errors.New("missed must be once or skip")
	case j.Body == nil && j.Base64 == nil && j.Queue != "": // qserver cron add of 2.0 omits both queue and an empty body
		return errNoBody
	}
	return nil
}

// authorizedRecurringJob returns the recurring job named in the path, or an error if the sender lacks the permission
// for its queue. It sets r.auditEntry.Queue, for the audit log.
func (r *request) authorizedRecurringJob(need access.Permission) (storage.RecurringJob, error) {
	recurring, ok := r.store.RecurringJobByName(r.id)
	if !ok {
		return recurring, notFound{fmt.Errorf("there is no recurring job %q", r.id)}
	}

	r.auditEntry.Queue = recurring.Queue
	if !r.user.Permissions.May(need, recurring.Queue) {
		return recurring, r.forbidden(need, "the queue of this job")
	}
	return recurring, nil
}

// showJob responds with the recurring job named in the path, and its recent and upcoming runs.
func showJob(r *request) error {
	recurring, err := r.authorizedRecurringJob(access.See)
	if err != nil {
		return err
	}

	states, err := r.statesOfRuns(&recurring)
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, recurringJobWithRunsToJSON(&recurring, states))
	return nil
}

type runStates map[storage.MessageID]storage.MessageState

// statesOfRuns looks up the current states of the messages that the jobs have enqueued. Messages that no longer exist
// are omitted. One call for many jobs costs about as much as a call for one.
func (r *request) statesOfRuns(jobs ...*storage.RecurringJob) (states runStates, err error) {
	var messages []storage.MessageID
	for _, job := range jobs {
		for _, run := range job.Runs {
			if run.ID != 0 { // a skipped run has no message
				messages = append(messages, storage.MessageID{Queue: job.Queue, ID: run.ID})
			}
		}
	}
	if len(messages) == 0 {
		return nil, nil
	}

	err = r.runThrottled(r.handler.readThrottle, func() (err error) {
		states, err = r.store.States(messages)
		return err
	})
	return states, err
}

// recurringJobWithRunsToJSON returns the JSON form of a job with its recent runs, the states of their messages, and its
// upcoming runs.
func recurringJobWithRunsToJSON(job *storage.RecurringJob, states runStates) recurringJobJSON {
	result := recurringJobToJSON(job)

	for _, run := range job.Runs {
		runState := "done" // its message is gone
		messageID := storage.MessageID{Queue: job.Queue, ID: run.ID}
		if state, exists := states[messageID]; exists {
			runState = state.String()
		} else if run.ID == 0 {
			runState = "skipped"
		}
		result.Runs = append(result.Runs, apitypes.Run{At: run.At.UTC(), ID: run.ID, State: runState})
	}

	spec, err := job.Spec()
	if err != nil {
		return result // an invalid schedule has no upcoming runs
	}

	next := job.Next
	for !next.IsZero() && len(result.Coming) < upcomingRuns {
		result.Coming = append(result.Coming, next.UTC())
		next = spec.Next(next)
	}
	return result
}

// putJob creates or replaces a recurring job. The sender must be allowed to maintain both its old and its new queue. A
// paused job stays paused unless the body says otherwise.
func putJob(r *request) error {
	var body recurringJobRequest
	if err := r.readJSON(maxRecurringJobBytes, &body); err != nil {
		return err
	}

	job, err := body.toRecurringJob(r.id)
	if err != nil {
		return badRequest{err}
	}

	if err := r.checkPermission(access.Maintain, job.Queue); err != nil {
		return err
	}
	old, err := r.authorizedRecurringJob(access.Maintain)
	_, isNew := errors.AsType[notFound](err)
	if err != nil && !isNew {
		return err
	}

	job.Paused = old.Paused
	if body.Paused != nil {
		job.Paused = *body.Paused
	}

	r.auditEntry.Queue = job.Queue
	r.auditEntry.Text = r.id + ": " + job.Line
	if err := r.store.SetRecurringJob(job); err != nil {
		return err
	}
	return afterChange(showJob(r))
}

// removeJob deletes the recurring job named in the path.
func removeJob(r *request) error {
	r.auditEntry.Text = r.id
	if _, err := r.authorizedRecurringJob(access.Maintain); err != nil {
		return err
	}

	if err := r.store.RemoveRecurringJob(r.id); err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, struct{}{})
	return nil
}

// runJob enqueues the recurring job named in the path now, and responds with the ID of the new message.
func runJob(r *request) error {
	r.auditEntry.Text = r.id
	if _, err := r.authorizedRecurringJob(access.Maintain); err != nil {
		return err
	}

	id, err := r.store.RunRecurringJob(r.id)
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, map[string]uint64{"id": id})
	return nil
}

func pauseJob(r *request) error  { return setJobPaused(r, true) }
func resumeJob(r *request) error { return setJobPaused(r, false) }

// setJobPaused pauses or resumes the recurring job named in the path, and responds with the job.
func setJobPaused(r *request, paused bool) error {
	r.auditEntry.Text = r.id
	if _, err := r.authorizedRecurringJob(access.Maintain); err != nil {
		return err
	}

	if err := r.store.PauseRecurringJob(r.id, paused); err != nil {
		return err
	}
	return afterChange(showJob(r))
}

// listJobs responds with a page of the recurring jobs that the user may see, sorted by name.
func listJobs(r *request) error {
	page, err := newPager(r, func(job *storage.RecurringJob) string { return job.Name })
	if err != nil {
		return err
	}

	for _, job := range r.store.RecurringJobs() {
		if r.mayListQueue(job.Queue) {
			page.add(job)
		}
	}
	page.sortAndTrim()

	// Look up the runs of only the jobs on this page, all in one call.
	var jobs []*storage.RecurringJob
	for i := range page.rows {
		jobs = append(jobs, &page.rows[i].row)
	}
	states, err := r.statesOfRuns(jobs...)
	if err != nil {
		return err
	}

	page.write("schedules", func(job *storage.RecurringJob) any { return recurringJobWithRunsToJSON(job, states) })
	return nil
}
