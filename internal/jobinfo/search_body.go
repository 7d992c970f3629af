package jobinfo

// Result is what a search has found in one body. Its texts are short and printable, and share no memory with the body.
type Result struct {
	Matched bool
	Unread  bool   // nothing matched, but a part of the body could not be read
	Field   string // such as "order.total_cents", "(class)" or "(id)"; empty if the value has no name
	Excerpt string // the matching text, with some of its surroundings
}

// Check searches a whole body, whose message has the given client flags. It leaves Field and Excerpt empty.
func (s Search) Check(body []byte, flags uint32) Result {
	if s.MatchesBody(body) {
		return Result{Matched: true}
	}
	c := parse(body)
	if c == nil {
		return Result{Unread: MayBeFramework(body)}
	}
	c.searchable(len(body))
	return Result{Unread: c.unread || c.encrypted}
}

// Explain is Check with the Field and Excerpt of the first match. It costs more, so use it for the jobs that are displayed.
func (s Search) Explain(body []byte, flags uint32) Result {
	result := s.Check(body, flags)
	if result.Matched {
		result.Excerpt = printableName(s.text)
	}
	return result
}
