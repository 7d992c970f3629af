package joblog

import (
	"encoding/base64"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"qserver/internal/apitypes"
	"qserver/internal/attempts"
	"qserver/internal/jobinfo"
)

// maxText is how much of an error or a plain body is kept.
const maxText = 1024

// recurringClass, of clients/ruby, has the same job ID in every run. It is omitted, so that the runs do not appear as one job.
const recurringClass = "Qserver::RecurringJob"

// describe returns an attempt's entry, without its time.
func describe(e *attempts.Ended, masker *jobinfo.Masker) apitypes.Attempt {
	a := apitypes.Attempt{Queue: e.Queue, ID: e.ID, Attempt: e.Attempt, Class: e.Class, Outcome: e.Outcome, Error: string(e.Error),
		WaitMS: e.Wait.Milliseconds(), RunMS: float64(e.Run.Microseconds()) / 1000, Worker: e.Worker, Trace: e.Trace}
	if escaped := escapeQueue(e.Queue); escaped != e.Queue {
		a.QueueEscaped = escaped
	}
	switch job := jobinfo.Describe(e.Body); {
	case job != nil:
		a.Class, a.JobID, a.Arguments, a.Truncated = job.Class, job.ID, jobinfo.Arguments(job), job.Truncated
		if job.Encrypted || job.Private && a.Arguments != "" {
			a.Arguments, a.Truncated = "", true
		}
		if job.Framework == "Symfony" {
			a.JobID = symfonyJobID(e)
		} else if job.Class == recurringClass {
			a.JobID = ""
		}
	case e.NoBody || e.Class != "" || jobinfo.MayBeFramework(e.Body):
		a.Truncated = true
	default:
		a.Arguments, a.Truncated = string(e.Body[:min(len(e.Body), maxText)]), len(e.Body) > maxText
	}
	return a
}

// escapeQueue spells a name as the API's queue_escaped does.
func escapeQueue(name string) string {
	if name == "." || name == ".." {
		return strings.Repeat("%2E", len(name))
	}
	return strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
}

var symfonyStamp = regexp.MustCompile(`TransportMessageIdStamp(?:\\0id\\";i:|":"\[\{\\"id\\":)(\d{1,20})`) // of either serializer

// symfonyJobID names a job after its first message, because Messenger has no job IDs. The transport in clients/php leaves that
// message's stamp on each retry.
func symfonyJobID(e *attempts.Ended) string {
	body := e.Body
	if body[0] != 'O' && body[0] != '{' {
		body, _ = base64.StdEncoding.AppendDecode(nil, body) // the start suffices
	}
	if m := symfonyStamp.FindSubmatch(body); m != nil {
		return "message-" + string(m[1])
	}
	return "message-" + strconv.FormatUint(e.ID, 10)
}
