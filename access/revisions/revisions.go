// Package revisions lets a server recognize an outdated Kubernetes Secret. qserver init -kubernetes lists the revisions
// of its setup directory in a comment in the Secret's auth file, which older releases ignore.
package revisions

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// History lists the revisions of a setup directory, oldest first. Each is the time of a change, in Unix milliseconds.
type History []int64

const commentPrefix = "# qserver init: revisions"

var comment = regexp.MustCompile(`(?m)^` + commentPrefix + `((?: \d{1,18})+)\r?$\n?`)

// Of returns the history in an auth file, or nil if it has none.
func Of(authFile []byte) (history History) {
	match := comment.FindSubmatch(authFile)
	if match == nil {
		return nil
	}

	for field := range strings.FieldsSeq(string(match[1])) {
		revision, _ := strconv.ParseInt(field, 10, 64) // comment admits only numbers that fit
		history = append(history, revision)
	}
	return history
}

// Stamp returns an auth file with h as its only history.
func (h History) Stamp(authFile []byte) []byte {
	text := comment.ReplaceAll(authFile, nil)
	if len(text) > 0 && !bytes.HasSuffix(text, []byte("\n")) {
		text = append(text, '\n')
	}

	text = append(text, commentPrefix...)
	for _, revision := range h {
		text = strconv.AppendInt(append(text, ' '), revision, 10)
	}
	return append(text, '\n')
}

// Lacks reports whether h may lack a change of accepted, such as a revoked password: it is older, or comes from an
// outdated copy of the setup directory. An empty history is never compared.
func (h History) Lacks(accepted History, now time.Time) bool {
	if len(h) == 0 || len(accepted) == 0 {
		return false
	}

	latest := accepted[len(accepted)-1]
	if h[0] == accepted[0] {
		return !slices.Contains(h, latest)
	}

	// A new directory must have begun after the accepted revision, unless a wrong clock has dated that in the future.
	return h[0] < latest && latest <= now.UnixMilli()
}
