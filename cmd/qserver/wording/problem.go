// Package wording describes problems in English, for both the CLI and the server's log. Start at Problem; format.go
// formats the durations, times and percentages in its sentences.
package wording

import (
	"cmp"
	"fmt"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
	"qserver/internal/value"
)

// SpinningJob describes a job that keeps failing without a backoff.
func SpinningJob(id uint64, attempts int64) string {
	return fmt.Sprintf("job %d has failed %d times and is retried without a delay", id, attempts)
}

// SlowDisk describes the slow disk of a server.
func SlowDisk(server string, syncMS int64) string {
	return fmt.Sprintf("the disk of %s is slow: an fsync takes about %d ms", server, syncMS)
}

// SlowDiskAdvice accompanies SlowDisk.
const SlowDiskAdvice = "check whether it is throttled, shared or failing; see docs/alerts.md#qserverdiskslow"

// NoMaster begins the warning of a server whose master follows it.
const NoMaster = "there is no master"

// LeaderChanges describes frequent changes of a cluster's leader.
func LeaderChanges(count int) string {
	return fmt.Sprintf("the leader has changed unexpectedly %d times in 30 minutes", count)
}

// LeaderChangesAdvice accompanies LeaderChanges.
const LeaderChangesAdvice = "look for a lack of CPU time, slow disks and gaps in the network, " +
	"or set -cluster-timeout to 2s or more; see docs/alerts.md#qserverleaderchanges"

// StoreWait describes workers that wait for a store, as in "web-1:42 is waiting for Redis, since 2026-12-31 17:47:43".
func StoreWait(wait *apitypes.StoreWait) string {
	return cli.Printable(wait.Text) + ", since " + Moment(wait.SinceMS)
}

// Problem describes a problem in one line, as in "mail: 3 dead messages; 2 more queues like this". The line begins with
// problem.Text if the server has supplied it, and otherwise with the wording for its kind.
func Problem(problem *apitypes.Problem) string {
	text := describeKind(problem)
	if problem.Text != "" {
		text = cli.Printable(problem.Text)
	}

	if problem.Kind == apitypes.ProblemClassFailing { // Text names the job class
		text += fmt.Sprintf(", %d failed %s in a row", problem.Failures, cli.Plural(int(problem.Failures), "attempt"))
	} else if problem.Class != "" {
		text += ", job class " + cli.Printable(problem.Class)
	}

	if problem.StoreWait != nil && problem.Kind != apitypes.ProblemNoWorker { // which has already said it
		text += ", and " + cli.Printable(problem.StoreWait.Text)
	}

	hasNoreplyRefusals := problem.QuietRefused > 0
	if hasNoreplyRefusals && problem.Error != "" { // the producer did not wait for the reply, so it never saw this error
		text += " (" + cli.Printable(problem.Error) + ")"
	}

	if problem.SinceMS > 0 {
		text += ", since " + Moment(problem.SinceMS)
	}
	if problem.Mark != nil { // an annotation on the timeline, such as a deploy
		text += ", soon after " + cli.Quoted(problem.Mark.Text)
	}
	if problem.More > 0 {
		text += fmt.Sprintf("; %d more %s like this", problem.More, cli.Plural(int(problem.More), "queue"))
	}

	return text
}

// describeKind returns the part of a problem's description that is specific to its kind.
func describeKind(problem *apitypes.Problem) string {
	queue := cli.Quoted(problem.Queue)

	switch problem.Kind {
	case apitypes.ProblemNoWorker:
		return queue + ": " + describeNoWorker(problem)
	case apitypes.ProblemStuck:
		return queue + ": " + describeStuck(problem)
	case apitypes.ProblemFailing:
		return queue + ": " + describeFailing(problem)
	case apitypes.ProblemRefused:
		return fmt.Sprintf("%s: %d %s refused by max_items, max_bytes or -max-item-size",
			queue, problem.Refused, cli.Plural(int(problem.Refused), "enqueue"))
	case apitypes.ProblemCorrupt:
		return fmt.Sprintf("%s: %d corrupt %s cannot be delivered",
			queue, problem.Corrupt, cli.Plural(int(problem.Corrupt), "message"))
	case apitypes.ProblemExpired:
		return fmt.Sprintf("%s: messages expired unprocessed, most recently at %s", queue, Moment(problem.LastExpiredMS))
	case apitypes.ProblemOverdue:
		return queue + ": a job has been running for unusually long"
	case apitypes.ProblemGrowing:
		return fmt.Sprintf("%s: backlog growing, %d ready, %.1f/s in, %.1f/s out",
			queue, problem.Ready, problem.InPerS, problem.OutPerS)
	case apitypes.ProblemExpiredEarly:
		return fmt.Sprintf("%s: %d %s expired before being due: the TTL is too short",
			queue, problem.ExpiredEarly, cli.Plural(int(problem.ExpiredEarly), "message"))
	case apitypes.ProblemDead:
		return fmt.Sprintf("%s: %d dead %s", queue, problem.Dead, cli.Plural(int(problem.Dead), "message"))
	case apitypes.ProblemPaused:
		pause := Pause((*apitypes.Paused)(problem.Paused))
		return fmt.Sprintf("%s: %s, %d ready", queue, cmp.Or(pause, "paused"), problem.Ready)
	case apitypes.ProblemDisk:
		return "the disk is nearly full: " + value.RoundSize(problem.FreeBytes) + " free"
	case apitypes.ProblemMemory:
		return "the memory budget for messages is used up: raise -memory"
	case apitypes.ProblemFollower:
		if problem.LagMS > 0 && !problem.Disconnected {
			return fmt.Sprintf("the server %s is %v behind", problem.Server, Duration(problem.LagMS))
		}
		return fmt.Sprintf("the server %s is unreachable", problem.Server)
	default: // a kind without wording here, such as one from a newer server
		return cli.Printable(problem.Kind + " " + problem.Queue)
	}
}

// describeNoWorker describes a queue that nobody consumes, as in "3 messages and no worker".
func describeNoWorker(problem *apitypes.Problem) string {
	backlog := fmt.Sprintf("%d %s", problem.Ready, cli.Plural(int(problem.Ready), "message"))

	if problem.StoreWait != nil {
		text := backlog + ", and " + cli.Printable(problem.StoreWait.Text)
		if problem.LastWorker != "" {
			text += ", while " + cli.Printable(problem.LastWorker) + " has left"
		}
		return text
	}

	text := backlog + " and no worker"
	if problem.LastWorker != "" {
		text += ", the last was " + cli.Printable(problem.LastWorker)
	}
	return text
}

// describeStuck describes a queue whose ready messages make no progress, because of its workers or its group limits.
func describeStuck(problem *apitypes.Problem) string {
	text := fmt.Sprintf("%d ready, but its workers are not finishing any", problem.Ready)
	if problem.GroupsFull {
		text = fmt.Sprintf("%d ready, %s", problem.Ready, GroupsFull(problem.HeldGroups))
	}

	if problem.HeldMS > 0 {
		text += ", one has held a message for " + Age(problem.HeldMS)
	}
	return text
}

// describeFailing describes a queue's failures, as in "jobs are failing, 5 failed attempts, 2 waiting to retry".
func describeFailing(problem *apitypes.Problem) string {
	text := "jobs are failing"
	if problem.Job != 0 {
		text = SpinningJob(problem.Job, problem.Attempts) + "; " + text
	}
	if problem.Error != "" {
		text += " with " + cli.Quoted(problem.Error)
	}

	text += fmt.Sprintf(", %d failed %s, %d waiting to retry",
		problem.Failures, cli.Plural(int(problem.Failures), "attempt"), problem.Retrying)
	if problem.FailureRate > 0 {
		text += ", failure rate " + Percent(problem.FailureRate)
	}
	return text
}

// PendingRestart says that a server's configuration file has new values for these flags.
func PendingRestart(server string, flags []string) string {
	return server + " needs a restart to apply its changed settings: " + strings.Join(flags, ", ")
}
