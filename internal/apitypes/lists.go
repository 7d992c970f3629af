package apitypes

// QueueList holds the fields that accompany each page of queues.
type QueueList struct {
	PausedPatterns []Paused `json:"paused_patterns,omitempty"`
	Total          int64    `json:"total"`
	Matching       int64    `json:"matching"`
}

// MessageList holds the fields that accompany each page of messages.
type MessageList struct {
	Searched int64 `json:"searched"`

	// The selectors that were applied. An older server ignores them, and so omits these.
	Class      string `json:"class,omitempty"`
	Search     string `json:"search,omitempty"`
	IgnoreCase bool   `json:"ignore_case,omitempty"`
}

// Count is the number of messages that match a filter.
type Count struct {
	Count     int64  `json:"count"`
	Selection string `json:"selection,omitempty"`
	Breakdown        // with classes=true

	Class      string `json:"class,omitempty"` // as in MessageList
	Search     string `json:"search,omitempty"`
	IgnoreCase bool   `json:"ignore_case,omitempty"`
}
