package storage

import "slices"

// A preview chooses its samples from the first messages of each state, within these limits, and from the first that
// matches in each field.
const (
	maxCandidates     = 1000
	maxCandidateBytes = 2 << 20 // of whole bodies, which a search parses again to find the matching field
)

// sampleKind is what tells samples apart.
type sampleKind struct {
	state      MessageState
	field      string
	errorClass string
}

// sampleKindOf returns the properties of msg in which a preview's samples should differ.
func sampleKindOf(msg *Message) sampleKind {
	kind := sampleKind{state: msg.State, errorClass: ErrorText(string(msg.Error))}
	if msg.Match != nil {
		kind.field = msg.Match.Field
	}
	return kind
}

// similarityTo returns a sort key for slices.Compare that says how much k resembles the samples already shown. A new
// state sorts first, then a new field in which the search matched, then a new error, and then the kind with the fewest
// samples.
func (k sampleKind) similarityTo(shown []sampleKind) []int {
	var stateShown, fieldShown, errorShown, identical int
	for _, other := range shown {
		if other.state == k.state {
			stateShown = 1
		}
		if other.field == k.field {
			fieldShown = 1
		}
		if other.errorClass == k.errorClass {
			errorShown = 1
		}
		if other == k {
			identical++
		}
	}

	return []int{stateShown, fieldShown, errorShown, identical}
}

// chooseSamples returns up to limit of the candidates for a preview, in their original order. To show a variety, it
// prefers messages that differ in their state, the field that matched, or the class of their error.
func chooseSamples(candidates []Message, limit int) (samples []Message) {
	var kinds []sampleKind
	for i := range candidates {
		kinds = append(kinds, sampleKindOf(&candidates[i]))
	}

	for _, i := range mostVariedKinds(kinds, limit) {
		samples = append(samples, candidates[i])
	}
	return samples
}

// mostVariedKinds chooses up to limit of the kinds, and returns their indexes in ascending order. Each round picks the
// one least similar to those already chosen, comparing first the state, then the matched field, and then the error.
func mostVariedKinds(kinds []sampleKind, limit int) (chosen []int) {
	var remaining []int
	for i := range kinds {
		remaining = append(remaining, i)
	}

	var shown []sampleKind
	for range min(limit, len(kinds)) {
		best := slices.MinFunc(remaining, func(a, b int) int {
			return slices.Compare(kinds[a].similarityTo(shown), kinds[b].similarityTo(shown))
		})
		shown = append(shown, kinds[best])
		chosen = append(chosen, best)
		remaining = slices.DeleteFunc(remaining, func(i int) bool { return i == best })
	}

	slices.Sort(chosen)
	return chosen
}
