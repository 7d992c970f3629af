package api

import (
	"context"
	"errors"
	"slices"
	"strings"

	"qserver/jobs/errorclass"
	"qserver/storage"
)

var errNoSuchErrorGroup = notFound{errors.New("no dead message in this queue has this error")}

// otherErrorsGroup is the number of the group "other errors". The store lists only a limited number of a queue's error
// groups, and counts the dead letters of the unlisted ones in this group.
const otherErrorsGroup = 0

// errorMatcher selects dead letters by one interpretation of an error text.
type errorMatcher struct {
	matchedGroups   []uint64 // the listed groups that it selects
	groupIfUnlisted uint64   // the group that it selects among the "other errors"
	pattern         string   // see MessageFilter.UnlistedPattern
	literal         string   // see MessageFilter.Error
}

// apply restricts filter to the dead letters that e selects.
//
// The store groups dead letters by error, but lists only a limited number of groups. If groupListTruncated is set, the
// unlisted ones share the catch-all otherErrorsGroup, where each message has to be matched by its own error.
func (e *errorMatcher) apply(filter *storage.MessageFilter, groupListTruncated bool) {
	groups := e.matchedGroups
	if groupListTruncated && !slices.Contains(groups, otherErrorsGroup) {
		groups = append(groups, e.groupIfUnlisted)
		filter.Unlisted = true
		filter.UnlistedPattern = e.pattern
	}

	// The filter takes the first group and the rest in separate fields.
	filter.HasErrorClass = true
	filter.ErrorClass = groups[0]
	filter.MoreErrorClasses = append(filter.MoreErrorClasses, groups[1:]...)
	filter.Error = e.literal
}

// addErrorFilter restricts filter to the dead letters or retries of the named queue that failed with errorText.
//
// Dead letters are grouped by their error, with variable parts masked. errorText can thus be the text of one group, a
// pattern for several such as "HTTP ‹n›", or a raw error. The first of these that matches is used. If none
// does, the result is errNoSuchErrorGroup. For retries, an errorText without a match is no error.
func addErrorFilter(ctx context.Context, store Store, name, errorText string, filter *storage.MessageFilter) error {
	if filter.Retrying {
		addRetryErrorFilter(store, name, errorText, filter)
		return nil
	}

	// The store lists only a limited number of groups. If there are more, a matcher must search their dead letters too.
	matchers, groupListTruncated, err := errorMatchers(store, name, errorText)
	if err != nil {
		return err
	}

	for _, matcher := range matchers {
		found, err := matcher.matchesAny(ctx, store, name, groupListTruncated)
		if err != nil {
			return err
		}
		if found {
			matcher.apply(filter, groupListTruncated)
			return nil
		}
	}
	return errNoSuchErrorGroup
}

// matchesAny reports whether e selects a dead letter of the named queue. The store lists only a limited number of
// groups, so the remaining, unlisted dead letters have to be searched.
func (e *errorMatcher) matchesAny(
	ctx context.Context, store Store, name string, groupListTruncated bool,
) (bool, error) {
	if len(e.matchedGroups) > 0 { // errorMatchers found these among the listed groups
		return true, nil
	}
	if !groupListTruncated {
		return false, nil
	}
	return e.matchesUnlisted(ctx, store, name)
}

// errorMatchers returns the ways in which errorText can select dead letters of the named queue, in the order to try
// them. Dead letters are grouped by their error with its variable parts masked, so errorText may be:
//   - the text of one group, such as "order ‹n› failed"
//   - a pattern for the texts of several groups, such as "HTTP ‹n›" for the groups "HTTP 500" and "HTTP 503"
//   - a raw error, such as "order 4711 failed"
//
// The store lists only a limited number of groups. groupListTruncated reports whether the queue has more.
func errorMatchers(store Store, name, errorText string) (matchers []errorMatcher, groupListTruncated bool, err error) {
	// A group's number is computed from its text, so a matcher can select even a group that is not listed.
	verbatimGroup := errorclass.Hash([]byte(errorText))
	masked, maskedGroup := errorclass.Of([]byte(errorText)) // masks the text first
	byGroupText := errorMatcher{groupIfUnlisted: verbatimGroup}
	byPattern := errorMatcher{groupIfUnlisted: verbatimGroup, pattern: errorText}
	byRawError := errorMatcher{groupIfUnlisted: maskedGroup, literal: errorText}

	// Give each listed group to the first matcher that fits. Older qserver versions masked errors differently, so a raw
	// error may also be listed under a legacy text.
	maskedText := validUTF8(string(masked))
	legacyTexts := storage.EarlierErrorTexts(maskedText)
	err = store.ErrorGroups([]byte(name), func(group storage.ErrorGroup) {
		groupText := validUTF8(group.Text)
		switch {
		case groupText == errorText:
			byGroupText.matchedGroups = append(byGroupText.matchedGroups, group.ErrorClass)
		case storage.MatchesErrorPattern(groupText, errorText):
			byPattern.matchedGroups = append(byPattern.matchedGroups, group.ErrorClass)
		case groupText == maskedText, slices.Contains(legacyTexts, groupText):
			byRawError.matchedGroups = append(byRawError.matchedGroups, group.ErrorClass)
		}

		if group.ErrorClass == otherErrorsGroup { // stands for the groups that did not fit in the list
			groupListTruncated = true
		}
	})
	if err != nil {
		return nil, false, err
	}

	// A text that names no listed group and has no mask such as ‹n› is a raw error. The other matchers would only add
	// scans.
	if byGroupText.matchedGroups == nil && !strings.Contains(errorText, "‹") {
		return []errorMatcher{byRawError}, groupListTruncated, nil
	}
	return []errorMatcher{byGroupText, byPattern, byRawError}, groupListTruncated, nil
}

// matchesUnlisted reads a queue's dead letters until it finds one that e selects.
func (e *errorMatcher) matchesUnlisted(ctx context.Context, store Store, name string) (bool, error) {
	var filter storage.MessageFilter
	const groupListTruncated = true
	e.apply(&filter, groupListTruncated)

	after := "" // the first page
	for ctx.Err() == nil {
		page, err := store.Messages(ctx, []byte(name), storage.Dead, filter, after, 1 /* limit */)
		found := len(page.Messages) > 0
		if err != nil {
			return found, err
		}

		isLastPage := page.Next == ""
		if found || isLastPage {
			return found, nil
		}
		after = page.Next
	}
	return false, ctx.Err()
}
