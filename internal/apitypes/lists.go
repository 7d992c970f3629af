package apitypes

// QueueList holds the fields that accompany each page of queues.
type QueueList struct {
	PausedPatterns []Paused `json:"paused_patterns,omitempty"`
	Total          int64    `json:"total"`
	Matching       int64    `json:"matching"`
}

// MessageList holds the fields that accompany each page of messages.
type MessageList struct {
	Searched int64  `json:"searched"`
	Unread   *int64 `json:"unread,omitempty"` // as in Count, for this page

	// The selectors that were applied. Clients of 1.9 refuse a response without them.
	Class      string `json:"class,omitempty"`
	Search     string `json:"search,omitempty"`
	IgnoreCase bool   `json:"ignore_case,omitempty"`
	Batch      string `json:"batch,omitempty"` // always as an ID
}

// Count is the number of messages that match a filter.
type Count struct {
	Count     int64  `json:"count"`
	Selection string `json:"selection,omitempty"`
	Breakdown        // with classes=true

	// Unread is the number of messages that a search left out, but whose bodies it could not read completely. It is nil
	// without a search.
	Unread *int64 `json:"unread,omitempty"`

	Expired int64 `json:"expired,omitempty"` // with redrive=true: the queue's expired dead letters, if Count omits them

	// With preview=true.
	States  map[string]int64 `json:"states,omitempty"`  // Count by state, including the selected states without messages
	Samples []Message        `json:"samples,omitempty"` // a few of the messages, if the user may see them

	Fields []FieldCount `json:"fields,omitempty"` // of a search with preview=true

	Class      string `json:"class,omitempty"` // as in MessageList
	Search     string `json:"search,omitempty"`
	IgnoreCase bool   `json:"ignore_case,omitempty"`
	Batch      string `json:"batch,omitempty"`
}

// FieldCount is the number of messages in which a search has found its text in one field.
type FieldCount struct {
	Field string `json:"field"` // as in Match
	Count int64  `json:"count"`
}

// CountLine is a line of the response to a count with progress=true. All lines but the last have only Progress. The
// last has either Error or the Count.
type CountLine struct {
	Count
	Progress *CountProgress `json:"progress,omitempty"`
	Error    string         `json:"error,omitempty"`
	Code     string         `json:"code,omitempty"` // of Error
}

// CountProgress tells how far a count has come.
type CountProgress struct {
	Searched int64 `json:"searched"`
	Total    int64 `json:"total"` // an estimate of what Searched will reach, and never less than it
	Count    int64 `json:"count"` // the matches so far
}
