package cron

import (
	"slices"
	"strings"
)

// A schedule is stored and replicated as a line that every release can parse: a server pauses a schedule that it cannot parse.

// bothDaysMarker ends a stored line whose two day fields must both match because one of them starts with "*". Release
// d43d003 ORs such fields, and the lines that it stored, which have no marker, keep that meaning. The marker is a space
// character that no keyboard produces, so that release ignores it and preserves it. A flag in the schedule's record
// would not do: d43d003 drops unknown flags each time the job runs, and refuses additional fields. Pass a stored line
// through Describe before showing it.
const bothDaysMarker = "\u205f"

// Stored returns the line in the form that is stored. ParseStored and Describe read it.
func (s Spec) Stored() string { return s.stored }

// ParseStored reads a line that any release has stored, with the meaning that it had in that release.
func ParseStored(stored string) (Spec, error) {
	spec, err := parse(stored)
	if err != nil {
		line, _ := Describe(stored)
		return Spec{}, lineError(line, err)
	}
	return spec, nil
}

// Describe returns a stored line as it is shown to users. legacyDays reports whether the stored line runs when either
// day field matches, although Parse would require both. In that case, line equals stored.
func Describe(stored string) (line string, legacyDays bool) {
	line, marked := strings.CutSuffix(stored, bothDaysMarker)
	legacyDays = !marked && needsBothDays(strings.Fields(line))
	return line, legacyDays
}

// storedForm rewrites a schedule that a user wrote in the syntax that every release can parse. For example, "@every 1d"
// becomes "every 24h". A line that already has this syntax keeps its spelling.
func storedForm(line string) (string, error) {
	line = strings.TrimRight(line, bothDaysMarker) // only the check below may add it
	words, err := respell(strings.Fields(line))
	if err != nil {
		return "", err
	}

	if !slices.Equal(words, strings.Fields(line)) {
		line = strings.Join(words, " ")
	}

	// This invisible suffix means that a date must match both the day of the month and the weekday, not just one.
	if needsBothDays(words) {
		line += bothDaysMarker
	}
	return line, nil
}

// needsBothDays reports whether a date must match both the day of the month and the weekday of a cron line, rather than
// either. That is so if both fields restrict the days, and one of them starts with "*":
//
//	0 0 */2 * MON   true: Mondays that fall on an odd day
//	0 0 15 * MON    false: the 15th, and also every Monday
//	0 0 * * MON     false: only the weekday restricts the days
func needsBothDays(words []string) bool {
	const dayIndex, weekdayIndex = 2, 4
	if len(words) <= weekdayIndex {
		return false
	}

	day := words[dayIndex]
	weekday := words[weekdayIndex]
	eitherStartsWithStar := day[0] == '*' || weekday[0] == '*'
	bothRestrict := !isWildcard(day) && !isWildcard(weekday)
	return eitherStartsWithStar && bothRestrict
}

// isWildcard reports whether one of the comma-separated parts of a cron field is "*" or "?", with no step other than 1.
func isWildcard(field string) bool {
	for part := range strings.SplitSeq(field, ",") {
		part = strings.TrimSuffix(part, "/1")
		if part == "*" || part == "?" {
			return true
		}
	}
	return false
}
