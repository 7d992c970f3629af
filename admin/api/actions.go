package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
	"qserver/storage/settings"
)

type actionRequest apitypes.ActionRequest

// filtered reports whether the request has any filter.
func (a *actionRequest) filtered() bool { return a.filtersContent() || a.Filter.Group != nil }

// filtersContent reports whether the request filters messages by anything other than their message group.
func (a *actionRequest) filtersContent() bool {
	filter := &a.Filter
	byFailure := filter.Error != nil || filter.FailedUntil != 0
	byTextOrClass := filter.Text != "" || filter.Class != nil || filter.Search != nil
	return byFailure || byTextOrClass || filter.Batch != nil
}

// countedFirst reports whether the request carries the result of an earlier count: its number or its token.
func (a *actionRequest) countedFirst() bool { return a.Expect != nil || a.Selection != "" }

// read decodes and checks the body of a request for a bulk action. It refuses empty and null fields that would leave
// the action without a selector, because a script sends those by mistake when a variable is unset.
func (a *actionRequest) read(r *request) error {
	var raw json.RawMessage
	if err := r.readJSON(maxBodyBytes, &raw); err != nil {
		return err
	}
	if err := decodeStrict(raw, a); err != nil {
		return badRequest{fmt.Errorf("invalid body: %w", err)}
	}

	if err := a.checkSelectors(raw); err != nil {
		return badRequest{err}
	}
	return nil
}

// checkSelectors keeps an empty JSON field from selecting all messages by accident. raw is the JSON that a was decoded
// from. The fields checked are "ids", "filter", "state", "selection" (a token for the messages of an earlier count) and
// "expect" (how many messages must match). Beside another selector, an empty field is accepted, because typed clients
// send zero values for the fields that they do not use.
func (a *actionRequest) checkSelectors(raw []byte) error {
	// The raw fields tell a null or empty value from one that was left out, which the decoded request cannot.
	var rawFields struct {
		IDs       json.RawMessage `json:"ids"`
		Filter    json.RawMessage `json:"filter"`
		State     json.RawMessage `json:"state"`
		Selection json.RawMessage `json:"selection"`
	}
	if err := json.Unmarshal(raw, &rawFields); err != nil {
		return fmt.Errorf("invalid body: %w", err)
	}

	noIDsOrFilter := a.IDs == nil && !a.filtered()
	noSelector := noIDsOrFilter && !a.countedFirst()
	takesAnyState := a.Do == "delete" || a.Do == "move"

	switch {
	case a.Expect != nil && *a.Expect < 0:
		return errors.New("expect must not be negative")
	case rawFields.Selection != nil && a.Selection == "":
		return errors.New("selection is empty; to select all messages, leave it out")
	case noIDsOrFilter && rawFields.IDs != nil:
		return errors.New("ids is null; to select all messages, leave it out")
	case noIDsOrFilter && rawFields.Filter != nil:
		return errors.New("filter is empty; to select all messages, leave it out")
	case noSelector && takesAnyState && string(rawFields.State) == `""`:
		return errors.New("state is empty; name the state of the messages")
	}
	return nil
}

// actionKinds maps the "do" field of a request to the store's kind of action.
var actionKinds = map[string]storage.ActionKind{
	"redrive": storage.Redrive,
	"move":    storage.Redrive,
	"delete":  storage.Delete,
	"release": storage.Release,
	"bury":    storage.MarkDead,
}

// stateOrDefault returns the selected state, or the action's default.
func (a *actionRequest) stateOrDefault() string {
	if a.State != "" {
		return a.State
	}

	switch a.Do {
	case "release":
		return "reserved"
	case "bury":
		return apitypes.Retrying
	case "purge":
		return "all"
	default:
		return "dead"
	}
}

// toStoreRequest validates a and converts it into the store's request for the queue in r's path.
func (a *actionRequest) toStoreRequest(r *request) (request storage.ActionRequest, err error) {
	store, queue := r.store, r.scope.Name

	// Some of the API's states, such as "retrying", are a state of the store plus a filter.
	state, filter, err := parseStateFilter(a.stateOrDefault(), storage.MessageFilter{})
	if err != nil {
		return request, err
	}

	request = storage.ActionRequest{
		Queue:     queue,
		Do:        actionKinds[a.Do],
		State:     state,
		To:        a.To,
		Expect:    -1, // any number of messages may match
		Rate:      a.Rate,
		KeepDue:   a.Do == "move" && state == storage.Delayed, // moved messages keep their due time
		Selection: a.Selection,                                // a token for the messages of an earlier count

		IncludeExpired: a.IncludeExpired,
	}
	if a.Expect != nil {
		request.Expect = *a.Expect
	}
	if request.GroupLimit, err = parseOptionalGroupLimit(a.GroupLimit); err != nil {
		return request, err
	}

	if err := a.validate(state, filter.Retrying); err != nil {
		return request, badRequest{err}
	}

	// Narrow the filter by the request's remaining criteria.
	filter.Text = a.Filter.Text
	filter.IDs = a.IDs
	if filter.GroupName, err = optionalName("group", a.Filter.Group); err != nil {
		return request, err
	}
	if filter.BatchID, err = r.resolveBatch(a.Filter.Batch); err != nil {
		return request, err
	}
	if err := addJobFilter(a.Filter.Class, a.Filter.Search, a.Filter.IgnoreCase, &filter); err != nil {
		return request, err
	}
	if a.Filter.FailedUntil != 0 {
		filter.Until = time.UnixMilli(a.Filter.FailedUntil)
	}
	if err := a.addErrorGroupFilter(r.Context(), store, queue, &filter); err != nil {
		return request, err
	}

	request.Filter = filter
	return request, nil
}

// addErrorGroupFilter limits filter to the messages that failed with the request's error, if it names one.
func (a *actionRequest) addErrorGroupFilter(
	ctx context.Context, store Store, queue string, filter *storage.MessageFilter,
) error {
	if a.Filter.Error == nil {
		return nil
	}

	if err := addErrorFilter(ctx, store, queue, *a.Filter.Error, filter); err != nil {
		// If no message has this error any more, a client that counted them first is told that the count is now 0.
		if a.countedFirst() && errors.Is(err, errNoSuchErrorGroup) {
			return &storage.ChangedError{Now: 0}
		}
		return err
	}

	filter.HasErrorClass = true
	return nil
}

// validate checks that the action, its options and its filter go together for messages in the given state. onlyRetries
// means that the request selects only those delayed messages that wait for a retry.
func (a *actionRequest) validate(state storage.MessageState, onlyRetries bool) error {
	if err := a.validateVerb(state); err != nil {
		return err
	}
	if err := a.validateFilter(state, onlyRetries); err != nil {
		return err
	}

	hasRate := a.Rate != 0
	rateOutOfRange := a.Rate < 0.001 || a.Rate > 1e6
	if hasRate && rateOutOfRange {
		return errors.New("rate must be 0.001 to 1000000 messages a second")
	}
	return nil
}

// validateVerb checks that a.Do is known, and suits the destination and the state.
func (a *actionRequest) validateVerb(state storage.MessageState) error {
	_, knownAction := actionKinds[a.Do]
	takesDestination := a.Do == "move" || a.Do == "redrive"
	redrivesInPlace := a.Do == "redrive" && a.To == ""

	switch {
	case !knownAction:
		return fmt.Errorf("do is %q; it can be redrive, move, delete, release, bury or purge", a.Do)
	case a.Do == "move" && a.To == "":
		return errors.New("to is missing: name the destination queue")
	case !takesDestination && a.To != "":
		return fmt.Errorf("to does not apply to %s: leave it out", a.Do)
	case a.Do == "release" && state != storage.Reserved:
		return errors.New("only reserved messages can be released")
	case a.Do != "release" && state == storage.Reserved:
		return errors.New("a worker has these messages: release them first")
	case a.Do == "bury" && state != storage.Delayed:
		return errors.New("only retrying and delayed messages can be buried")
	case redrivesInPlace && state == storage.Ready:
		return errors.New("these messages are already ready")
	}
	return nil
}

// validateFilter checks that the filter suits the state and the IDs.
func (a *actionRequest) validateFilter(state storage.MessageState, onlyRetries bool) error {
	byDeadLetterError := a.Filter.Error != nil && !onlyRetries // retries can be filtered by error too
	hasDeadFilter := byDeadLetterError || a.Filter.FailedUntil != 0

	switch {
	case hasDeadFilter && state != storage.Dead:
		return errors.New("error and failed_until_ms apply only to dead messages")
	case a.IDs != nil && len(a.IDs) == 0: // an empty list must not select all messages
		return errors.New("ids is empty")
	case a.IDs != nil && a.filtersContent(): // a group is allowed: it tells the store where to look
		return errors.New("give ids or a filter, not both")
	}
	return nil
}

// String describes the request for the audit log, as in `dead to mail with error "timeout": outage is over`. It omits
// the texts that are searched for, which are often personal data.
func (a *actionRequest) String() string {
	var text strings.Builder
	text.WriteString(a.stateOrDefault())

	if a.To != "" {
		fmt.Fprintf(&text, " to %s", validUTF8(a.To))
	}
	if limit, _ := parseOptionalGroupLimit(a.GroupLimit); limit != 0 {
		fmt.Fprintf(&text, " (group_limit=%s)", limit)
	}
	if a.IncludeExpired {
		text.WriteString(" (including expired)")
	}

	if a.Filter.Group != nil {
		fmt.Fprintf(&text, " of group %q", *a.Filter.Group)
	}
	if a.Filter.Batch != nil {
		fmt.Fprintf(&text, " of batch %q", *a.Filter.Batch)
	}
	if a.Filter.Class != nil {
		fmt.Fprintf(&text, " of class %s", quoteKeepingBackslashes(*a.Filter.Class))
	}
	if a.Filter.Search != nil {
		text.WriteString(" matching a search")
	}
	if a.Filter.Error != nil {
		fmt.Fprintf(&text, " with error %q", *a.Filter.Error)
	}
	if a.Filter.Text != "" {
		text.WriteString(" containing a text")
	}
	if len(a.IDs) > 0 {
		const maxListedIDs = 10
		listed := a.IDs[:min(len(a.IDs), maxListedIDs)]
		fmt.Fprintf(&text, " ids %d", listed)
	}

	if a.Reason != "" {
		fmt.Fprintf(&text, ": %s", a.Reason)
	}
	return text.String()
}

// quoteKeepingBackslashes quotes a text without doubling its backslashes, so that a search of the audit log finds App\Jobs\Mail.
func quoteKeepingBackslashes(text string) string {
	quoted := strconv.Quote(text)
	return strings.ReplaceAll(quoted, `\\`, `\`)
}

// actionToJSON converts a bulk action and its progress to their JSON form.
func actionToJSON(action *storage.Action) apitypes.Action {
	result := apitypes.Action{
		ID:      action.ID,
		Queue:   validUTF8(action.Queue),
		Escaped: escapeName(action.Queue),
		Do:      actionVerb(action),
		State:   action.State.String(),
		Done:    action.Done,
		Left:    action.Left,
		Failed:  action.Failed,
		Unread:  action.Unread,
		Ended:   action.Ended,
		Error:   action.Error,
	}

	// An action can span several states: all but dead (Live), or ready and delayed (AndDelayed).
	if action.Filter.Live {
		result.State = apitypes.Live
	} else if action.Filter.AndDelayed {
		result.States = map[string]int64{"ready": action.Done - action.DoneDelayed, "delayed": action.DoneDelayed}
	}
	return result
}

// actionVerb returns the API's name for what an action does. The store treats a move as a redrive.
func actionVerb(action *storage.Action) string {
	toOtherQueue := action.To != "" && action.To != action.Queue

	switch {
	case action.Do == storage.Delete:
		return "delete"
	case action.Do == storage.Release:
		return "release"
	case action.Do == storage.MarkDead:
		return "bury"
	case toOtherQueue || action.Filter.Live:
		return "move"
	}
	return "redrive"
}

// startAction starts a bulk action, such as a redrive or a delete, on the queue in the path, and responds with 202. It
// describes the action in r.auditEntry, for the audit log.
func startAction(r *request) error {
	var body actionRequest
	if err := body.read(r); err != nil {
		return err
	}

	var err error
	if body.To, err = queueName(body.To, body.ToEscaped); err != nil {
		return err
	}

	r.auditEntry.Do = body.Do
	r.auditEntry.Text = body.String()
	if body.Filter.Error != nil {
		r.jobError = strconv.Quote(*body.Filter.Error)
	}

	if _, exists := r.store.Queue([]byte(r.scope.Name)); !exists {
		return r.queueNotFound()
	}

	if body.Do == "purge" {
		return purgeOrDelete(r, &body)
	}
	return startStoreAction(r, &body)
}

// purgeOrDelete serves a request to purge a queue, which removes all of its live messages at once.
//
// body.Selection, if set, is a token for the messages that the client counted earlier. If the queue has changed since,
// the purge fails with a ChangedError, and a delete action removes only the counted messages instead.
func purgeOrDelete(r *request, body *actionRequest) error {
	err := purge(r, body)
	_, queueChanged := errors.AsType[*storage.ChangedError](err)
	if !queueChanged || body.Selection == "" {
		return err
	}

	body.Do = "delete"
	body.State = apitypes.Live
	return startStoreAction(r, body)
}

// startStoreAction has the store start any action but a purge, and responds with its progress.
func startStoreAction(r *request, body *actionRequest) error {
	storeRequest, err := body.toStoreRequest(r)
	if err != nil {
		return err
	}
	if body.To != "" {
		if err := r.checkPermission(access.Maintain, body.To); err != nil {
			return err
		}
	}

	action, err := r.store.StartAction(r.Context(), storeRequest) // may be slow: it counts the messages first
	r.resetWriteDeadline()
	if err != nil {
		return err
	}

	// Add the count to the description in the audit log: "dead to mail" becomes "12 dead to mail".
	messageCount := action.Left
	r.auditEntry.Text = fmt.Sprintf("%d %s", messageCount, r.auditEntry.Text)
	httpjson.Write(r.w, http.StatusAccepted, actionToJSON(&action))
	return nil
}

// purge removes a queue's ready, delayed and reserved messages, and responds with their counts.
//
// The client can guard against removing more than it has seen, with the number that it expects or with the selection
// token of an earlier count. If the queue no longer matches, purge returns a *storage.ChangedError.
func purge(r *request, body *actionRequest) error {
	if err := body.validatePurge(); err != nil {
		return badRequest{err}
	}

	purged, err := body.purgeGuarded(r.store, []byte(r.scope.Name))
	if err != nil {
		return err
	}

	r.auditEntry.Text = fmt.Sprintf("%d ready, %d delayed, %d reserved", purged.Ready, purged.Delayed, purged.Reserved)
	if body.Reason != "" {
		r.auditEntry.Text += ": " + body.Reason
	}

	httpjson.Write(r.w, http.StatusAccepted, apitypes.Action{
		Queue:   validUTF8(r.scope.Name),
		Escaped: escapeName(r.scope.Name),
		Do:      "purge",
		Done:    purged.Ready + purged.Delayed + purged.Reserved,
		Ended:   true,
		States:  map[string]int64{"ready": purged.Ready, "delayed": purged.Delayed, "reserved": purged.Reserved},
	})
	return nil
}

// validatePurge refuses the fields that a purge cannot honor.
func (a *actionRequest) validatePurge() error {
	selectsSome := a.State != "" || a.IDs != nil || a.filtered()
	hasOptions := a.To != "" || a.Rate != 0 || a.GroupLimit != nil || a.IncludeExpired
	hasBothGuards := a.Selection != "" && a.Expect != nil

	if selectsSome || hasOptions || hasBothGuards {
		return errors.New("purge deletes all live messages in a queue and accepts only reason," +
			" and expect or selection; to filter messages, use delete")
	}
	return nil
}

// purgeGuarded purges a queue if it still matches the request's selection or expected count, if any.
func (a *actionRequest) purgeGuarded(store Store, queue []byte) (storage.Purged, error) {
	const anyCount = -1
	switch {
	case a.Selection != "":
		return store.PurgeSelected(queue, a.Selection)
	case a.Expect != nil:
		return store.PurgeExpected(queue, *a.Expect)
	default:
		return store.PurgeExpected(queue, anyCount)
	}
}

// listActions responds with {"actions": […]}: those of the last hundred actions that the sender may see.
func listActions(r *request) error {
	visible := []apitypes.Action{} // not nil, which JSON would show as null
	for _, action := range r.store.Actions() {
		if r.mayListQueue(action.Queue) {
			visible = append(visible, actionToJSON(&action))
		}
	}

	httpjson.Write(r.w, http.StatusOK, map[string]any{"actions": visible})
	return nil
}

// authorizedAction returns the action named in the path, or an error if the sender lacks the permission for its queue.
// It sets r.scope to that queue, for the audit log.
func (r *request) authorizedAction(need access.Permission) (storage.Action, error) {
	action, ok := r.store.ActionByID(r.id)
	if !ok {
		return action, errNoAction
	}

	r.scope = settings.Scope{Name: action.Queue}
	if !r.user.Permissions.May(need, action.Queue) {
		return action, r.forbidden(need, "the queue of this action")
	}
	return action, nil
}

// showAction responds with the progress of the bulk action named in the path.
func showAction(r *request) error {
	action, err := r.authorizedAction(access.Count)
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, actionToJSON(&action))
	return nil
}

// stopAction cancels the bulk action named in the path, and responds with its progress.
func stopAction(r *request) error {
	r.auditEntry.Text = r.id
	if _, err := r.authorizedAction(access.Maintain); err != nil {
		return err
	}

	if err := r.store.CancelAction(r.id); err != nil {
		return err
	}
	return afterChange(showAction(r))
}
