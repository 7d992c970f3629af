package apitypes

import (
	"bytes"
	"encoding/json"
	"net/url"
	"strings"
)

// Change is an entry of the audit log: who changed what, from where.
type Change struct {
	AtMS   int64  `json:"at_ms"`
	Who    string `json:"who"` // "" for an anonymous sender
	From   string `json:"from"`
	Via    string `json:"via,omitempty"` // the client program, such as its User-Agent
	Do     string `json:"do"`
	Queue  string `json:"queue,omitempty"`
	Text   string `json:"text,omitempty"`
	Result string `json:"result"` // "ok", or the error

	Action string `json:"action,omitempty"` // "add" or "remove", if Do is "change members"
}

// Matches reports whether the entry contains filter, or has a pattern that covers the queue of that name.
func (c *Change) Matches(filter string) bool {
	prefix, isPattern := strings.CutSuffix(c.Queue, "*")
	coversQueue := isPattern && strings.HasPrefix(filter, prefix)
	inQuery := strings.Contains(c.Text, url.QueryEscape(filter)) // as q4:7001 is in address=q4%3A7001
	if coversQueue || inQuery {
		return true
	}

	// JSON escapes characters such as \ and &, so look for the escaped filter too.
	entryJSON, _ := json.Marshal(c) // strings and numbers always marshal
	quotedFilter, _ := json.Marshal(filter)
	escapedFilter := quotedFilter[1 : len(quotedFilter)-1]
	return bytes.Contains(entryJSON, []byte(filter)) || bytes.Contains(entryJSON, escapedFilter)
}
