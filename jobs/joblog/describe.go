package joblog

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
)

// maxText is how much of an error or a plain body is kept.
const maxText = 1024

// recurringClass, of clients/ruby, has the same job ID in every run. It is omitted, so that the runs do not appear as one job.
const recurringClass = "Qserver::RecurringJob"

// describe builds the log entry of a finished attempt, with its secrets masked. The caller sets the entry's time.
func describe(ended *attempts.Ended, masker *jobinfo.Masker) apitypes.Attempt {
	attempt := apitypes.Attempt{
		Queue:   ended.Queue,
		ID:      ended.ID,
		Attempt: ended.Attempt,
		Class:   ended.Class,
		Outcome: ended.Outcome,
		Error:   masker.Text(string(ended.Error)),
		WaitMS:  ended.Wait.Milliseconds(),
		RunMS:   float64(ended.Run.Microseconds()) / 1000,
		Worker:  ended.Worker,
		Trace:   ended.Trace,
	}
	if escaped := escapeQueue(ended.Queue); escaped != ended.Queue {
		attempt.QueueEscaped = escaped
	}

	job, recognized := masker.Summarize(ended.Body)
	if isEvent := ended.Attempt == 0; isEvent && !recognized { // no delivery has found its class
		attempt.Class = cmp.Or(ended.Class, string(jobinfo.AppendClass(nil, ended.Body)))
	}

	switch {
	case recognized:
		attempt.Class = job.Class
		attempt.JobID = loggedJobID(ended, job.Framework, job.Class, job.ID)
		attempt.Arguments = job.Arguments
		attempt.Truncated = job.Truncated
	case ended.NoBody || mayRevealMaskedArguments(attempt.Class, ended.Body):
		attempt.Truncated = true // nothing of the body is logged
	default:
		attempt.Arguments = masker.SummarizePlain(ended.Body, maxText)
		attempt.Truncated = len(ended.Body) > maxText
	}

	return attempt
}

// loggedJobID returns the ID that links the attempts of a framework's job, or "" if there is none.
func loggedJobID(ended *attempts.Ended, framework, class, idInPayload string) string {
	switch {
	case framework == "Symfony":
		return symfonyJobID(ended) // Symfony has no job IDs, so derive one from the job's first message
	case class == recurringClass:
		return "" // all runs have the same ID, and would appear as one job
	}
	return idInPayload
}

// mayRevealMaskedArguments reports whether an unrecognized body may still be a framework's payload, whose raw bytes
// would show the arguments that are normally masked.
func mayRevealMaskedArguments(class string, body []byte) bool {
	return class != "" || jobinfo.MayBeFramework(body)
}

// escapeQueue percent-encodes a queue name for use in a URL's path, as in the API's field queue_escaped.
func escapeQueue(name string) string {
	if name == "." || name == ".." { // many clients would remove these from a path
		return strings.Repeat("%2E", len(name))
	}

	escaped := url.QueryEscape(name)
	return strings.ReplaceAll(escaped, "+", "%20") // in a path, + does not stand for a space
}

var symfonyStamp = regexp.MustCompile(`TransportMessageIdStamp(?:\\+0id\\+";i:|":"\[\{\\"id\\":)(\d{1,20})`) // of either serializer

// symfonyJobID names a job after its first message, because Messenger has no job IDs. The transport in clients/php leaves that
// message's stamp on each retry.
func symfonyJobID(ended *attempts.Ended) string {
	const (
		bodyField      = `"body":"`
		base64Envelope = "TzozNjpc" // decodes to O:36:\, the start of a serialized PHP Envelope
		searchedBytes  = 256
	)

	// A signed message wraps the envelope in JSON.
	body := ended.Body
	head := body[:min(len(body), searchedBytes)]
	if i := bytes.Index(head, []byte(bodyField+base64Envelope)); i >= 0 {
		body = body[i+len(bodyField):]
	}

	isPHPObject := body[0] == 'O'
	isJSON := body[0] == '{'
	if !isPHPObject && !isJSON {
		body, _ = base64.StdEncoding.AppendDecode(nil, body) // the part before an error is enough to find the stamp
	}

	if stamp := symfonyStamp.FindSubmatch(body); stamp != nil {
		firstMessageID := stamp[1]
		return "message-" + string(firstMessageID)
	}

	if ended.ID == 0 { // a duplicate has no message
		return ""
	}
	return "message-" + strconv.FormatUint(ended.ID, 10)
}
