package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/value"
	"qserver/storage/settings"
)

// settingValue encodes a setting's value as a JSON number if it is numeric, and otherwise as a string.
func settingValue(text string) json.RawMessage {
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return json.RawMessage(text)
	}
	return marshal(text)
}

// showSettings responds with the effective settings of the queue or pattern in the path, and where each comes from.
func showSettings(r *request) error {
	response := make(map[string]apitypes.Setting)
	for _, setting := range r.store.Settings(r.scope) {
		shown := apitypes.Setting{Value: settingValue(setting.Value), From: validUTF8(setting.From)}
		if text := value.ReadableSetting(setting.Name, setting.Value); text != setting.Value {
			shown.Text = text
		}
		response[setting.Name] = shown
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// changeSettings applies a body such as {"lease": "30s", "max_deliveries": 3, "backoff": null}. null unsets a setting.
func changeSettings(r *request) error {
	var body map[string]json.RawMessage
	if err := r.readJSON(maxBodyBytes, &body); err != nil {
		return err
	}

	// The store runs change without its lock, and runs it again if the settings have changed meanwhile.
	change := func(values *settings.Values) error {
		assignments, err := assignSettings(values, body)
		if err != nil {
			return badRequest{err}
		}

		r.auditEntry.Text = strings.Join(assignments, " ")
		return nil
	}

	if _, setsGroupRate := body["group_rate"]; setsGroupRate {
		defer r.auditActivation("group_rate")()
	}
	if err := r.store.ChangeSettings(r.scope, change); err != nil {
		return err
	}
	return afterChange(showSettings(r))
}

// assignSettings applies body to values in the order of the names, and returns each assignment as NAME=VALUE.
func assignSettings(values *settings.Values, body map[string]json.RawMessage) ([]string, error) {
	var assignments []string
	for _, name := range slices.Sorted(maps.Keys(body)) {
		text, err := settingText(body[name])
		if err != nil {
			return nil, err
		}
		if err := values.Parse(name, text); err != nil {
			return nil, err
		}

		assignments = append(assignments, name+"="+cmp.Or(text, "none"))
	}
	return assignments, nil
}

// settingText converts a JSON string or number to the text of a setting. It returns "" for null.
func settingText(raw json.RawMessage) (text string, err error) {
	if err := json.Unmarshal(raw, &text); err == nil {
		return text, nil // a string or null
	}

	if _, err := strconv.ParseFloat(string(raw), 64); err != nil {
		return "", fmt.Errorf("the value of a setting must be a string, a number or null, not %s", raw)
	}
	return string(raw), nil
}

type ownSettingsJSON apitypes.OwnSettings

// key returns the pager key. A pattern gets a trailing space, which no escaped name contains, to distinguish it from a
// queue of the same name.
func (o *ownSettingsJSON) key() string {
	if o.Pattern {
		return o.NameEscaped + " "
	}
	return o.NameEscaped
}

// listSettings responds with {"settings": […], "next": "…"}: the settings of each queue and pattern, without inherited
// ones.
func listSettings(r *request) error {
	page, err := newPager(r, (*ownSettingsJSON).key)
	if err != nil {
		return err
	}

	for scope, values := range r.store.EachSettings() {
		if !r.canSeeSettingsOf(scope) {
			continue
		}

		// Start with the row's key, and fill in the rest only if the row can be on this page.
		row := ownSettingsJSON{NameEscaped: escapeName(scope.String()), Pattern: scope.Prefix}
		if !page.wants(row.key()) {
			continue
		}

		row.fill(scope, &values, r.handler.now())
		if !row.isEmpty() {
			page.add(row)
		}
	}

	page.write("settings", rowAsIs)
	return nil
}

// fill sets the fields that are not part of the row's key.
func (o *ownSettingsJSON) fill(scope settings.Scope, values *settings.Values, now time.Time) {
	o.Name = validUTF8(scope.String())
	o.Paused = pauseToJSON(values.Pause, now)
	o.Settings = settingValuesToJSON(values)
}

// isEmpty reports whether the row has neither a setting nor a pause in effect.
func (o *ownSettingsJSON) isEmpty() bool { return len(o.Settings) == 0 && o.Paused == nil }

// canSeeSettingsOf reports whether a queue or pattern is visible. A pattern such as mail* is visible only to a user who
// may count every queue that it could match.
func (r *request) canSeeSettingsOf(scope settings.Scope) bool {
	if scope.Prefix {
		return r.user.Permissions.MayAll(access.Count, scope.Name)
	}
	return r.mayListQueue(scope.Name)
}

// settingValuesToJSON returns the values that are set, by name.
func settingValuesToJSON(values *settings.Values) map[string]json.RawMessage {
	byName := make(map[string]json.RawMessage)
	for _, name := range settings.Names() {
		if text := values.Text(name); text != "" {
			byName[name] = settingValue(text)
		}
	}
	return byName
}

// isPauseActive reports whether pause stops enqueues or deliveries, and has not expired.
func isPauseActive(pause settings.Pause, now time.Time) bool {
	pausesAnything := pause.Enqueue || pause.Reserve
	expired := pause.Until != 0 && pause.Until <= now.UnixMilli() // 0 means that it has no end
	return pausesAnything && !expired
}

// pauseToJSON returns the JSON form of a pause, or nil if nothing is paused or the pause has expired.
func pauseToJSON(pause settings.Pause, now time.Time) *apitypes.Paused {
	if !isPauseActive(pause, now) {
		return nil
	}

	result := &apitypes.Paused{
		What:   "both",
		Reason: validUTF8(pause.Reason),
		By:     validUTF8(pause.By),
		Since:  time.UnixMilli(pause.Since).UTC(),
	}
	switch {
	case !pause.Enqueue:
		result.What = "reserve"
	case !pause.Reserve:
		result.What = "enqueue"
	}

	if pause.Until != 0 {
		result.Until = time.UnixMilli(pause.Until).UTC()
	}
	return result
}

// setPausingPattern sets paused.Pattern to the longest pattern that pauses the queue, unless the queue has a pause of
// its own.
func (h *Handler) setPausingPattern(paused *apitypes.Paused, queue string) {
	scope := settings.Scope{Name: queue}
	byScope := h.Store.SettingsFor(scope)
	now := h.now()

	longestFirst := pausedPatterns(byScope, scope, now)
	hasOwnPause := isPauseActive(byScope[scope].Pause, now)
	if len(longestFirst) > 0 && !hasOwnPause {
		paused.Pattern = validUTF8(longestFirst[0].String())
	}
}

type pauseRequest apitypes.PauseRequest

// toPause validates the request and converts it into a pause that starts at now.
func (p *pauseRequest) toPause(now time.Time) (settings.Pause, error) {
	pause := settings.Pause{Reason: p.Reason, By: p.By, Since: now.UnixMilli()}
	switch p.What {
	case "", "reserve":
		pause.Reserve = true
	case "enqueue":
		pause.Enqueue = true
	case "both":
		pause.Reserve = true
		pause.Enqueue = true
	default:
		return pause, fmt.Errorf("what is %q; it can be reserve, enqueue or both", p.What)
	}

	if p.Until == "" {
		return pause, nil
	}

	until, err := parsePauseEnd(p.Until, now)
	if err != nil {
		return pause, err
	}

	pause.Until = until.UnixMilli()
	return pause, nil
}

// parsePauseEnd parses a future time, given in RFC 3339 or as a duration from now.
func parsePauseEnd(given string, now time.Time) (time.Time, error) {
	var until time.Time
	duration, err := value.ParseDuration(given)
	if err != nil {
		until, err = time.Parse(time.RFC3339, given)
	} else {
		until = now.Add(duration)
	}

	const maxYear = 9999 // JSON has no later years
	inRange := until.After(now) && until.UTC().Year() <= maxYear
	if err != nil || !inRange {
		return time.Time{}, fmt.Errorf("until is %q; it must be a future time, such as 2030-01-02T03:04:05Z, "+
			"or a duration, such as 30m", given)
	}
	return until, nil
}

// pause stops the deliveries, the enqueues or both for the queue or pattern in the path.
func pause(r *request) error {
	var body pauseRequest
	if err := r.readOptionalJSON(maxBodyBytes, &body); err != nil {
		return err
	}

	if r.user.Account() { // nobody pauses in the name of another user
		body.By = r.user.Name
	}
	body.By = cmp.Or(body.By, r.user.Name)

	requested, err := body.toPause(r.handler.now())
	if err != nil {
		return badRequest{err}
	}

	r.auditEntry.Text = body.auditText()
	return changePause(r, requested)
}

// auditText describes the pause for the audit log, as in "both for 30m: ticket 12".
func (p *pauseRequest) auditText() string {
	var words []string
	if p.What != "" && p.What != "reserve" { // the default is left out
		words = append(words, p.What)
	}

	_, err := value.ParseDuration(p.Until)
	isDuration := err == nil
	if isDuration {
		words = append(words, "for", p.Until)
	} else if p.Until != "" {
		words = append(words, "until", p.Until)
	}

	text := strings.Join(words, " ")
	if text != "" && p.Reason != "" {
		text += ": "
	}
	return text + p.Reason
}

// pausedPatterns returns the other paused patterns that cover a queue or pattern, longest first.
func pausedPatterns(
	byScope map[settings.Scope]settings.Values, scope settings.Scope, now time.Time,
) (patterns []settings.Scope) {
	for other, values := range byScope {
		isOtherPattern := other.Prefix && other != scope
		coversScope := isOtherPattern && strings.HasPrefix(scope.Name, other.Name)
		if coversScope && isPauseActive(values.Pause, now) {
			patterns = append(patterns, other)
		}
	}

	slices.SortFunc(patterns, func(a, b settings.Scope) int { return len(b.Name) - len(a.Name) })
	return patterns
}

// resume ends the pause of a queue or pattern. It refuses if another paused pattern covers it, because that pause would
// still apply. It also refuses to end only a part of a pause.
func resume(r *request) error {
	byScope := r.store.SettingsFor(r.scope)
	if patterns := pausedPatterns(byScope, r.scope, r.handler.now()); len(patterns) > 0 {
		return conflict{fmt.Errorf("%s is paused by the pattern %s: resume the pattern instead", r.scope, patterns[0])}
	}

	// The parameter "what" names the part to resume. A JSON body overrides the query.
	params := struct {
		What string `json:"what"`
	}{What: r.URL.Query().Get("what")}
	if r.ContentLength != 0 {
		body := io.LimitReader(r.Body, smallBody)
		_ = json.NewDecoder(body).Decode(&params) // any other body is ignored
	}

	resumesPart := params.What == "enqueue" || params.What == "reserve"
	current := pauseToJSON(byScope[r.scope].Pause, r.handler.now()) // nil if nothing is paused
	pausesOtherPart := current != nil && current.What != params.What
	if resumesPart && pausesOtherPart {
		return badRequest{fmt.Errorf("what would be ignored: resume ends the whole pause (%s); "+
			"to keep a part, pause again with that part", current.What)}
	}

	return changePause(r, settings.Pause{})
}

// changePause sets the pause of the queue or pattern in the path. The zero value ends a pause. It responds with the
// queue, or with a pattern's name and pause.
func changePause(r *request, pause settings.Pause) error {
	err := r.store.ChangeSettings(r.scope, func(values *settings.Values) error {
		values.Has |= settings.HasPause
		values.Pause = pause
		return nil
	})
	if err != nil {
		return err
	}

	if isPattern := r.scope.Prefix; !isPattern {
		err := showQueue(r)
		if statusOf(err) == http.StatusNotFound { // a queue that does not exist was resumed
			return err
		}
		return afterChange(err)
	}

	type patternJSON struct {
		Name   string           `json:"name"`
		Paused *apitypes.Paused `json:"paused"`
	}
	response := patternJSON{
		Name:   validUTF8(r.scope.String()),
		Paused: pauseToJSON(pause, r.handler.now()),
	}
	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}
