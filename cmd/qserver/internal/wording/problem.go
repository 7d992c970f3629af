// Package wording describes problems in English, for both the CLI and the server's log. Start at Problem; format.go
// formats the durations, times and percentages in its sentences.
package wording

import (
	"cmp"
	"fmt"

	"qserver/admin/api"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/internal/apitypes"
)

// SpinningJob describes a job that keeps failing without a backoff.
func SpinningJob(id uint64, attempts int64) string {
	return fmt.Sprintf("job %d has failed %d times and is retried without a delay", id, attempts)
}

// Problem describes p in one line, as in "mail: 3 dead messages; 2 more queues like this". The line begins with p.Text
// if the server has supplied it, and otherwise with the wording for p's kind.
func Problem(p *api.Problem) string {
	text := describeKind(p)
	if p.Text != "" {
		text = cli.Printable(p.Text)
	}

	if p.Kind == apitypes.ProblemClassFailing { // Text names the job class
		text += fmt.Sprintf(", %d failed %s in a row", p.Failures, cli.Plural(int(p.Failures), "attempt"))
	} else if p.Class != "" {
		text += ", job class " + cli.Printable(p.Class)
	}
	hasNoreplyRefusals := p.QuietRefused > 0
	if hasNoreplyRefusals && p.Error != "" { // the producer did not wait for the reply, so it never saw this error
		text += " (" + cli.Printable(p.Error) + ")"
	}
	if p.SinceMS > 0 {
		text += ", since " + Moment(p.SinceMS)
	}
	if p.Mark != nil { // an annotation on the timeline, such as a deploy
		text += ", soon after " + cli.Quoted(p.Mark.Text)
	}
	if p.More > 0 {
		text += fmt.Sprintf("; %d more %s like this", p.More, cli.Plural(int(p.More), "queue"))
	}
	return text
}

// describeKind returns the part of a problem's description that is specific to its kind.
func describeKind(p *api.Problem) string {
	queue := cli.Quoted(p.Queue)
	switch p.Kind {
	case apitypes.ProblemNoWorker:
		return queue + ": " + describeNoWorker(p)
	case apitypes.ProblemStuck:
		return queue + ": " + describeStuck(p)
	case apitypes.ProblemFailing:
		return queue + ": " + describeFailing(p)
	case apitypes.ProblemRefused:
		return fmt.Sprintf("%s: %d %s refused by max_items, max_bytes or -max-item-size", queue, p.Refused, cli.Plural(int(p.Refused), "enqueue"))
	case apitypes.ProblemCorrupt:
		return fmt.Sprintf("%s: %d corrupt %s cannot be delivered", queue, p.Corrupt, cli.Plural(int(p.Corrupt), "message"))
	case apitypes.ProblemExpired:
		return fmt.Sprintf("%s: messages expired unprocessed, most recently at %s", queue, Moment(p.LastExpiredMS))
	case apitypes.ProblemOverdue:
		return queue + ": a job has been running for unusually long"
	case apitypes.ProblemGrowing:
		return fmt.Sprintf("%s: backlog growing, %d ready, %.1f/s in, %.1f/s out", queue, p.Ready, p.InPerS, p.OutPerS)
	case apitypes.ProblemExpiredEarly:
		return fmt.Sprintf("%s: %d %s expired before being due: the TTL is too short", queue, p.ExpiredEarly, cli.Plural(int(p.ExpiredEarly), "message"))
	case apitypes.ProblemDead:
		return fmt.Sprintf("%s: %d dead %s", queue, p.Dead, cli.Plural(int(p.Dead), "message"))
	case apitypes.ProblemPaused:
		return fmt.Sprintf("%s: %s, %d ready", queue, cmp.Or(Pause((*apitypes.Paused)(p.Paused)), "paused"), p.Ready)
	case apitypes.ProblemDisk:
		return "the disk is nearly full: " + config.RoundSize(p.FreeBytes) + " free"
	case apitypes.ProblemMemory:
		return "the memory budget for messages is used up: raise -memory"
	case apitypes.ProblemFollower:
		if p.LagMS > 0 && !p.Disconnected {
			return fmt.Sprintf("the server %s is %v behind", p.Server, Duration(p.LagMS))
		}
		return fmt.Sprintf("the server %s is unreachable", p.Server)
	default: // a kind without wording here, such as one from a newer server
		return cli.Printable(p.Kind + " " + p.Queue)
	}
}

func describeNoWorker(p *api.Problem) string {
	text := fmt.Sprintf("%d %s and no worker", p.Ready, cli.Plural(int(p.Ready), "message"))
	if p.LastWorker != "" {
		text += ", the last was " + cli.Printable(p.LastWorker)
	}
	return text
}

func describeStuck(p *api.Problem) string {
	text := fmt.Sprintf("%d ready, but its workers are not finishing any", p.Ready)
	if p.GroupsFull {
		text = fmt.Sprintf("%d ready, %s", p.Ready, GroupsFull(p.HeldGroups))
	}
	if p.HeldMS > 0 {
		text += ", one has held a message for " + Age(p.HeldMS)
	}
	return text
}

func describeFailing(p *api.Problem) string {
	text := "jobs are failing"
	if p.Job != 0 {
		text = SpinningJob(p.Job, p.Attempts) + "; " + text
	}
	if p.Error != "" {
		text += " with " + cli.Quoted(p.Error)
	}
	text += fmt.Sprintf(", %d failed %s, %d waiting to retry", p.Failures, cli.Plural(int(p.Failures), "attempt"), p.Retrying)
	if p.FailureRate > 0 {
		text += ", failure rate " + Percent(p.FailureRate)
	}
	return text
}
