package jobinfo

import "strings"

// kindFramework stands in for the framework of a job that names its kind, which is then its class:
//
//	{"kind":"send_mail","params":{"to":"ann"}}
//
// A field kind alone is not enough, because applications use it for anything, and a class is never masked. The second
// field is not called args, because encoders that sort keys would put that first.
const kindFramework = "JSON"

// The client packages for Go and Node accept the same names.
const maxKindName = 100

var kindNameBytes = newByteSet(alphanumerics + "_.:-")

// scanKind appends a job's kind to s.class. It reads only the beginning of the body.
func (s *scanner) scanKind() bool {
	if !s.consumeTokens(`{`, `"kind"`, `:`, `"`) {
		return false
	}

	length := 0
	for length < min(len(s.rest), maxKindName) && kindNameBytes[s.rest[length]] {
		length++
	}
	name := s.rest[:length]
	s.rest = s.rest[length:]
	if length == 0 || !s.consume(`"`) || !s.consumeTokens(`,`, `"params"`, `:`) {
		return false
	}

	s.class = append(s.class, name...)
	return true
}

var jsonSpace = newByteSet(" \t\r\n")

// consumeTokens consumes the tokens, and any white space before each.
func (s *scanner) consumeTokens(tokens ...string) bool {
	for _, token := range tokens {
		for len(s.rest) > 0 && jsonSpace[s.rest[0]] {
			s.rest = s.rest[1:]
		}
		if !s.consume(token) {
			return false
		}
	}
	return true
}

// recognizeKind returns the job in a body that names its kind, or nil. Any fields after params count as arguments too,
// so that a search finds them.
func recognizeKind(body []byte) *parsedJob {
	scan := scanner{rest: body}
	if !scan.scanKind() {
		return nil
	}

	parser := jsonParser{rest: string(body), valueLimit: maxValues}
	payload := parser.readValue(0)
	hasTrailingText := strings.TrimSpace(parser.rest) != ""
	job := &parsedJob{framework: kindFramework, class: string(scan.class), truncated: payload.truncated || hasTrailingText}

	params := payload.at(1)
	switch {
	case params == nil:
		return job
	case params.is(kindObject):
		job.arguments = params.fields
	case !params.empty():
		job.arguments = []field{{value: params}} // a list stays whole, so that a pair such as ["token", "S"] is masked
	}
	job.arguments = append(job.arguments, payload.fields[2:]...)
	return job
}
