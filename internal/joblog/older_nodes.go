package joblog

import "qserver/internal/apitypes"

// queryRevision tells other nodes which fields of a Query this one applies. Release 1.4 sends none.
const queryRevision = 1

// adaptOlderResult reports the selectors that a node of 1.4 has ignored. The time range is not among them, because Search applies it.
func adaptOlderResult(r Result, q Query) Result {
	switch {
	case r.Revision >= queryRevision || r.Coverage.Off || r.Coverage.Error != "":
	case len(q.Outcomes) > 0 || q.Error != "":
		return Result{Coverage: apitypes.Coverage{Error: "it runs qserver 1.4, which cannot select by outcome or error; upgrade it"}}
	case q.IgnoreCase && hasCase(q.Search):
		r.Coverage.Error = "it runs qserver 1.4, which cannot ignore case, so only its exact matches are listed; upgrade it"
	}
	return r
}
