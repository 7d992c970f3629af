package joblog

import (
	"bytes"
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
	a := apitypes.Attempt{
		Queue:   e.Queue,
		ID:      e.ID,
		Attempt: e.Attempt,
		Class:   e.Class,
		Outcome: e.Outcome,
		Error:   masker.Text(string(e.Error)),
		WaitMS:  e.Wait.Milliseconds(),
		RunMS:   float64(e.Run.Microseconds()) / 1000,
		Worker:  e.Worker,
		Trace:   e.Trace,
	}
	if escaped := escapeQueue(e.Queue); escaped != e.Queue {
		a.QueueEscaped = escaped
	}

	switch job, ok := masker.Summarize(e.Body); {
	case ok:
		a.Class = job.Class
		a.JobID = job.ID
		a.Arguments = job.Arguments
		a.Truncated = job.Truncated
		if job.Framework == "Symfony" {
			a.JobID = symfonyJobID(e)
		} else if job.Class == recurringClass {
			a.JobID = ""
		}
	case e.NoBody || e.Class != "" || jobinfo.MayBeFramework(e.Body):
		// The body is missing, or may be a framework's payload whose raw bytes would reveal masked arguments.
		a.Truncated = true
	default:
		a.Arguments = masker.SummarizePlain(e.Body, maxText)
		a.Truncated = len(e.Body) > maxText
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

var symfonyStamp = regexp.MustCompile(`TransportMessageIdStamp(?:\\+0id\\+";i:|":"\[\{\\"id\\":)(\d{1,20})`) // of either serializer

// symfonyJobID names a job after its first message, because Messenger has no job IDs. The transport in clients/php leaves that
// message's stamp on each retry.
func symfonyJobID(e *attempts.Ended) string {
	body := e.Body
	if i := bytes.Index(body[:min(len(body), 256)], []byte(`"body":"TzozNjpc`)); i >= 0 { // signed, and in base64
		body = body[i+len(`"body":"`):]
	}
	if body[0] != 'O' && body[0] != '{' {
		body, _ = base64.StdEncoding.AppendDecode(nil, body) // the start suffices
	}
	if m := symfonyStamp.FindSubmatch(body); m != nil {
		return "message-" + string(m[1])
	}
	return "message-" + strconv.FormatUint(e.ID, 10)
}
