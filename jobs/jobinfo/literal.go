package jobinfo

import "regexp"

// phpValue matches the start of a PHP-serialized string, array or object, also within a JSON string.
var phpValue = regexp.MustCompile(`\b(?:[sOCE]:\d+:\\*"|a:\d+:\{)`)

// IsLiteral reports whether a body holds its job's values as they are, so that the job runs with an edit of its text.
// Of the frameworks, only ActiveJob's do. The others encode, sign or repeat them, and PHP stores each string's length.
func IsLiteral(body []byte) bool {
	if phpValue.Match(body) {
		return false
	}
	if job := parse(body); job != nil {
		return job.framework == "ActiveJob" || job.framework == kindFramework
	}
	return !MayBeFramework(body)
}
