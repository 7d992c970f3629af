package api

import (
	"context"
	"errors"
	"slices"
	"strings"

	"qserver/storage"
	"qserver/storage/queue"
)

var errNoSuchErrorGroup = notFound{errors.New("no dead message in this queue has this error")}

// errorMatcher is one way to understand the text of an error selector.
type errorMatcher struct {
	listedGroups  []uint64 // the listed groups that it selects
	unlistedGroup uint64   // the group that it selects among the "other errors"
	pattern       string   // see MessageFilter.UnlistedPattern
	literal       string   // see MessageFilter.Error
}

// apply adds the reading to f. hasUnlisted reports whether the queue has "other errors".
func (e *errorMatcher) apply(f *storage.MessageFilter, hasUnlisted bool) {
	groups := e.listedGroups
	if hasUnlisted && !slices.Contains(groups, 0) {
		groups = append(groups, e.unlistedGroup)
		f.Unlisted = true
		f.UnlistedPattern = e.pattern
	}

	f.HasGroup = true
	f.Group = groups[0]
	f.MoreGroups = append(f.MoreGroups, groups[1:]...)
	f.Error = e.literal
}

// addErrorFilter restricts f to the dead letters or retries of the named queue that failed with errorText.
//
// Dead letters are grouped by their error, with variable parts masked. errorText can thus be the text of one group, a
// pattern for several such as "HTTP ‹n›", or a literal error. The first of these readings that matches is used. If none
// does, the result is errNoSuchErrorGroup. For retries, an errorText without a match is no error.
func addErrorFilter(ctx context.Context, st Store, name, errorText string, f *storage.MessageFilter) error {
	if f.Retrying {
		addRetryErrorFilter(st, name, errorText, f)
		return nil
	}

	readings, hasUnlisted, err := errorMatchers(st, name, errorText)
	if err != nil {
		return err
	}

	for _, reading := range readings {
		found, err := reading.matchesAny(ctx, st, name, hasUnlisted)
		if err != nil {
			return err
		}
		if found {
			reading.apply(f, hasUnlisted)
			return nil
		}
	}
	return errNoSuchErrorGroup
}

// matchesAny reports whether e selects a dead letter of the named queue. The store lists only a limited number of
// groups, so the remaining, unlisted dead letters have to be searched.
func (e *errorMatcher) matchesAny(ctx context.Context, st Store, name string, hasUnlisted bool) (bool, error) {
	if e.listedGroups != nil {
		return true, nil
	}
	if !hasUnlisted {
		return false, nil
	}
	return e.matchesUnlisted(ctx, st, name)
}

// errorMatchers returns the ways to interpret errorText as a selector of dead letters, in the order to try them: as the
// exact text of an error group, as a pattern such as "HTTP ‹n›", or as a literal error. Each reading has the groups of
// the named queue that it matches.
//
// The store lists only a limited number of groups. hasUnlisted reports whether there are dead letters beyond those.
func errorMatchers(st Store, name, errorText string) (readings []errorMatcher, hasUnlisted bool, err error) {
	masked, group := queue.GroupOf([]byte(errorText))
	exact := errorMatcher{unlistedGroup: queue.GroupNumber([]byte(errorText))}
	pattern := errorMatcher{unlistedGroup: exact.unlistedGroup, pattern: errorText}
	literal := errorMatcher{unlistedGroup: group, literal: errorText}

	// If errorText is a literal error, its dead letters are listed under its masked text, or under the text that an
	// earlier release made of it.
	maskedText := validUTF8(string(masked))
	legacyTexts := storage.EarlierErrorTexts(maskedText)
	err = st.ErrorGroups([]byte(name), func(g storage.ErrorGroup) {
		switch groupText := validUTF8(g.Text); {
		case groupText == errorText:
			exact.listedGroups = append(exact.listedGroups, g.Group)
		case storage.MatchesErrorPattern(groupText, errorText):
			pattern.listedGroups = append(pattern.listedGroups, g.Group)
		case groupText == maskedText, slices.Contains(legacyTexts, groupText):
			literal.listedGroups = append(literal.listedGroups, g.Group)
		}

		// Group 0 is "other errors": the dead letters whose own group is not listed.
		if g.Group == 0 {
			hasUnlisted = true
		}
	})
	if err != nil {
		return nil, false, err
	}

	// A text that names no listed group and has no mask such as ‹n› is a literal error. The other readings would only
	// add scans.
	if exact.listedGroups == nil && !strings.Contains(errorText, "‹") {
		return []errorMatcher{literal}, hasUnlisted, nil
	}
	return []errorMatcher{exact, pattern, literal}, hasUnlisted, nil
}

// matchesUnlisted reads a queue's dead letters until it finds one that e selects.
func (e *errorMatcher) matchesUnlisted(ctx context.Context, st Store, name string) (bool, error) {
	var f storage.MessageFilter
	e.apply(&f, true)

	for after := ""; ctx.Err() == nil; {
		page, err := st.Messages([]byte(name), storage.Dead, f, after, 1)
		found := len(page.Messages) > 0
		if err != nil || found || page.Next == "" {
			return found, err
		}
		after = page.Next
	}
	return false, ctx.Err()
}
