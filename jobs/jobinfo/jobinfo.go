// Package jobinfo finds the class and arguments of a Laravel, Symfony Messenger, Celery or ActiveJob job in a message body,
// or of a job that names its kind (kind.go).
//
// Bodies are untrusted, and often only their beginning is available. The parsers therefore return what they have read up to the
// first error, do work linear in the input, and never instantiate anything.
//
// Start reading at [Describe]. A parser turns a body into a tree of nodes (node.go), the framework's file extracts a
// parsedJob from that tree, and format.go renders it. [AppendClass] is the fast path for the class alone, [Search] matches
// text against jobs, and [Masker] hides secrets for the job log.
package jobinfo

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"regexp"
	"slices"

	"qserver/internal/apitypes"
)

// MaxInput is how much of a body is needed to describe it, unless its class comes later. A search reads all of it.
const MaxInput = 64 << 10

const (
	maxLateClass = 1 << 20 // bytes that are read if the class comes after MaxInput
	maxDepth     = 128     // of parsed values
	maxArguments = 50
	maxName      = 300     // bytes of a class or argument name
	maxValue     = 1200    // bytes of one value; Celery shortens its own to 1,024
	maxOutput    = 8 << 10 // no further argument is added after this many bytes
)

// parsedJob is a recognized job before formatting.
type parsedJob struct {
	framework, class     string
	id                   string
	arguments            []field
	parameters           []field        // positional arguments under their parameters' names, which only masking uses
	undisplayedArguments func() []field // if not nil, arguments that only a search needs, such as those of later jobs
	replacedHeaders      []string       // of a Celery task, whose arguments come from its body instead
	encrypted            bool
	omitArgumentsFromLog bool // the arguments must not outlive the job
	truncated            bool // the body ends, or is malformed, before the end of the arguments
	renderedAsPython     bool // fullText has written values in Python's syntax
	hasUnreadValues      bool // a search cannot see all values; undisplayedArguments may set it too
}

// jsonFormats are tried in order. A JSON body is parsed only if it contains both strings of some format, or starts with
// signedEnvelopePrefix. Most markers are the end of a key and start with a rare letter, which makes the search fast.
// For example, `yName"` finds Laravel's displayName. The second string rules out ordinary bodies, such as one with a
// companyName.
var jsonFormats = []jsonFormat{
	{`yName"`, `"job"`, recognizeLaravel},
	{`job_class"`, `job_id"`, recognizeActiveJob},
	{`gsrepr"`, `"task"`, recognizeCelery},
	{`y_encoding"`, `"properties"`, recognizeCeleryProtocol1},
	{`{"headers":`, `"type"`, recognizeSymfonyJSON},
}

type jsonFormat struct {
	marker, secondMarker string
	recognize            func(payload *node) *parsedJob
}

// Describe returns the job in a body as listings display it, or nil if it recognizes none.
func Describe(body []byte) *apitypes.Job {
	job := parse(body[:min(len(body), MaxInput)])
	if job == nil && classMayComeLate(body) {
		job = parse(body[:min(len(body), maxLateClass)])
	}
	if job == nil {
		return nil
	}

	return job.format()
}

// classMayComeLate reports whether a body may need more than MaxInput bytes to be recognized. Symfony puts the stack traces of earlier
// attempts before the message, and Celery's protocol 1 names its encoding at the end.
func classMayComeLate(body []byte) bool {
	if len(body) <= MaxInput {
		return false
	}

	const celeryProtocol1Prefix = `{"headers": {}, "body": "eyJ0YXNr` // ends with {"task in base64
	isSymfony := symfonyStart.Match(body[:64])
	return isSymfony || bytes.HasPrefix(body, []byte(celeryProtocol1Prefix))
}

// parse returns the job in a body, or nil.
func parse(body []byte) *parsedJob {
	job := recognize(body)

	// Statistics count a job under the class that the fast scanner finds. If the parser disagrees, as it can for a
	// malformed job, the scanner wins, so that listings match the statistics.
	class, framework := scanClass(make([]byte, 0, 64), body)
	parserAgrees := job != nil && job.class == string(class)
	if framework != "" && !parserAgrees {
		job = &parsedJob{framework: framework, class: string(class), truncated: true}
	}

	if job == nil || job.class == "" {
		return nil
	}
	return job
}

// recognize parses a body, and returns the job of the first framework whose format it has, or nil.
func recognize(body []byte) *parsedJob {
	if job := recognizeKind(body); job != nil {
		return job
	}
	if !bytes.HasPrefix(body, []byte("{")) {
		return recognizeSymfonyPHP(body)
	}

	// Parsing is costly, so first look for the two substrings that mark each framework's JSON.
	hasMarkers := func(format jsonFormat) bool {
		return bytes.Contains(body, []byte(format.marker)) && bytes.Contains(body, []byte(format.secondMarker))
	}
	isSignedSymfony := bytes.HasPrefix(body, []byte(signedEnvelopePrefix)) // wraps PHP, so it lacks the markers
	mayBeJob := isSignedSymfony || slices.ContainsFunc(jsonFormats, hasMarkers)
	if !mayBeJob {
		return nil
	}

	payload := parseJSON(string(body))
	for _, format := range jsonFormats {
		if job := format.recognize(payload); job != nil {
			return job
		}
	}
	return nil
}

// decodeBase64 decodes text up to its first error.
func decodeBase64(text string) string {
	decoded, _ := base64.StdEncoding.DecodeString(text)
	return string(decoded)
}

var (
	symfonyStart = regexp.MustCompile(`^(O:36:\\"Symfony|TzozNjpcIlN5bWZv|\{"headers":\{"Body-Sign")`) // plain, in base64 or signed
	payloadStart = regexp.MustCompile(`^\{\s*"(body|headers|properties|content-type|content-encoding|uuid|job_class)"`)
)

// MayBeFramework reports whether a body that Describe cannot read may be a framework's payload nevertheless, such as one that is
// cut off before its headers. Its raw bytes could reveal masked arguments, or match a search by chance.
func MayBeFramework(body []byte) bool {
	start := body[:min(len(body), 64)]
	if symfonyStart.Match(start) {
		return true
	}

	isMalformedPayload := payloadStart.Match(start) && !json.Valid(body)
	if isMalformedPayload {
		return true
	}

	// Celery's keys can be anywhere in the body.
	return bytes.Contains(body, []byte(`body_encoding"`)) || bytes.Contains(body, []byte(`argsrepr"`))
}
