package apitypes

// Job describes a message that a framework enqueued, or that names its kind. Its texts are for display: one line each,
// with control characters escaped.
type Job struct {
	Framework string     `json:"framework"`
	Class     string     `json:"class"`
	ID        string     `json:"id,omitempty"` // the framework's, which its retries keep
	Arguments []Argument `json:"arguments"`
	Encrypted bool       `json:"encrypted,omitempty"`
	Truncated bool       `json:"truncated,omitempty"` // arguments are shortened or missing
}

// Argument is an argument or a property of a job. A positional one has no name.
type Argument struct {
	Name  string `json:"name,omitempty"`
	Value string `json:"value"`
}
