package joblog

import "qserver/internal/apitypes"

// queryRevision tells other nodes which fields of a Query this one applies. Release 1.4 sends none.
const queryRevision = 1

// adaptOlderResult adds an error to the result of a node of release 1.4, if the query has selectors that such a node
// ignores. The time range is not among them, because Search applies it.
func adaptOlderResult(result Result, query Query) Result {
	isUpToDate := result.Revision >= queryRevision
	notSearched := result.Coverage.Off || result.Coverage.Error != ""
	if isUpToDate || notSearched {
		return result
	}

	if len(query.Outcomes) > 0 || query.Error != "" {
		// Discard the node's entries, which need not match.
		const reason = "it runs qserver 1.4, which cannot select by outcome or error; upgrade it"
		return Result{Coverage: apitypes.Coverage{Error: reason}}
	}

	if query.IgnoreCase && hasCase(query.Search) {
		const reason = "it runs qserver 1.4, which cannot ignore case, so only its exact matches are listed; upgrade it"
		result.Coverage.Error = reason
	}
	return result
}
