//go:build e2e

package differential

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

const (
	bystanders     = 10
	bystanderLimit = 10 * time.Second
)

// falseAlarm is a set-up in which one job fails for a reason of its own, and a store only appears to be down.
//
// That job has a single attempt, and notes "bad" before it fails. The healthy jobs behind it note "ran NUMBER".
type falseAlarm struct {
	name  string
	store storeKind
	queue string

	produce func(*outage)           // sets the store up, and enqueues the jobs unless the worker does
	worker  func(*outage) *exec.Cmd // is replaced whenever it exits, as by a supervisor
	verify  func(*outage)           // if set, makes further checks

	foolsCheck bool // the check takes it for an outage, so the bad job is given back
	inCI       bool
}

// bystanderTable is the second half of outageTable. It plays each false alarm.
func bystanderTable(t *testing.T, alarms ...falseAlarm) {
	t.Parallel()
	for _, alarm := range alarms {
		t.Run(alarm.name, func(t *testing.T) {
			if !alarm.inCI { // a full run plays the whole table
				testmode.NeedFull(t)
			}
			t.Parallel()

			o := newOutage(t, qserver, alarm.store)
			o.playFalseAlarm(alarm)
			o.checkVerdict(alarm)
		})
	}
}

// playFalseAlarm fails unless the healthy jobs have run within bystanderLimit of the bad job's start.
func (o *outage) playFalseAlarm(alarm falseAlarm) {
	o.env = append(o.env, fmt.Sprint("TEST_JOBS=", bystanders))
	alarm.produce(o)

	o.supervise(alarm.worker)
	o.await("bad", 1)
	began := time.Now()
	o.until("the healthy jobs", func() bool {
		o.supervise(alarm.worker)
		return o.count("ran") >= bystanders || time.Since(began) > bystanderLimit
	})

	result := fmt.Sprintf("%d of %d healthy jobs ran in %.1f s", o.count("ran"), bystanders, time.Since(began).Seconds())
	if o.count("ran") < bystanders {
		o.Fatal(result)
	}
	o.Log(result)
}

// checkVerdict verifies that the bad job has used its attempt, or else that the check is known to be fooled.
func (o *outage) checkVerdict(alarm falseAlarm) {
	paused := func() bool { return strings.Contains(o.workerOutput(), "does not accept writes") }
	if alarm.foolsCheck {
		o.until("the worker's report of an outage", paused)
	} else {
		o.until("the end of the bad job", func() bool {
			state := o.server.State(o.T, alarm.queue)
			return paused() || state.Ready+state.Reserved+state.Delayed == 0
		})
		if runs := o.count("bad"); paused() || runs != 1 {
			o.Errorf("the bad job ran %d times, want once and no outage. The worker printed:\n%s", runs, o.workerOutput())
		}
	}

	if alarm.verify != nil {
		alarm.verify(o)
	}
}
