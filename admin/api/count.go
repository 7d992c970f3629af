package api

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
)

// previewSamples is how many messages a preview shows.
const previewSamples = 5

// revealingSelectors need the permission see, because even their counts tell what the messages contain.
var revealingSelectors = []string{"batch", "class", "error", "failed_until_ms", "filter", "group", "id", "search"}

// countOptions is what a count returns besides the number.
type countOptions struct {
	storage.PreviewOptions
	preview, progress bool
}

// countOptions parses the options of a count, and limits them to what the sender may see.
func (r *request) countOptions(query url.Values) (countOptions, error) {
	options := countOptions{
		preview:  query.Get("preview") == "true",
		progress: query.Get("progress") == "true",
	}

	// A sender who may not read messages gets only counts that reveal nothing about their contents.
	if err := r.checkPermission(access.See, r.scope.Name); err != nil {
		if i := slices.IndexFunc(revealingSelectors, query.Has); i >= 0 {
			return options, fmt.Errorf("cannot count by %s: %w", revealingSelectors[i], err)
		}
		return options, nil
	}

	options.Select = query.Get("select") == "true"
	options.Classes = query.Get("classes") == "true"
	if options.preview {
		options.Samples = previewSamples
	}
	return options, nil
}

// countMessages responds with the number of a queue's messages that match the query. That can take minutes, so with
// ?progress=true it streams lines of progress before the result.
func countMessages(r *request) error {
	if err := r.checkQueueExists(); err != nil {
		return err
	}

	query, err := r.parseQuery()
	if err != nil {
		return err
	}
	options, err := r.countOptions(query)
	if err != nil {
		return err
	}

	if options.progress {
		progress := &countProgress{req: r}
		options.Progress = progress.update
		return progress.respond(func() (apitypes.Count, error) { return r.count(query, options) })
	}

	count, err := r.count(query, options)
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, count)
	return nil
}

// count counts the messages that query selects. It first waits for other counts, which run one at a time.
func (r *request) count(query url.Values, options countOptions) (count apitypes.Count, err error) {
	// Only a preview can provide samples, progress, and the number of bodies that a search could not read.
	needsPreview := options.preview || options.progress || query.Has("search")

	countMatching := func(state storage.MessageState, filter storage.MessageFilter) (err error) {
		if query.Get("redrive") == "true" {
			filter = filter.ForRedrive(state)
		}

		if needsPreview {
			count, err = r.countWithPreview(state, filter, options)
		} else {
			count, err = r.countWithoutPreview(state, filter, options)
		}

		if filter.SkipExpired {
			stats, _ := r.store.Queue([]byte(r.scope.Name))
			count.Expired = stats.DeadExpired
		}
		return err
	}

	err = r.scanMatching(query, r.handler.countThrottle, countMatching)
	if err != nil {
		return apitypes.Count{}, err
	}

	// Echo the selectors, so that the client can tell that this server has applied them.
	count.Class = query.Get("class")
	count.Search = query.Get("search")
	count.IgnoreCase = searchIgnoresCase(query)
	count.Batch = query.Get("batch")
	return count, nil
}

// countWithPreview counts the messages in a state that match filter, with the details that options asks for. It returns
// the count even with an error, because after storage.ErrNotFound its zeros are the response for an empty queue.
func (r *request) countWithPreview(
	state storage.MessageState, filter storage.MessageFilter, options countOptions,
) (apitypes.Count, error) {
	preview, err := r.store.PreviewMessages(r.Context(), []byte(r.scope.Name), state, filter, options.PreviewOptions)

	count := r.previewToJSON(&preview, options)
	count.Unread = unreadField(filter.Search, preview.Unread)
	return count, err
}

// previewToJSON converts a preview to its JSON form.
func (r *request) previewToJSON(preview *storage.Preview, options countOptions) apitypes.Count {
	count := apitypes.Count{Count: preview.Count, Selection: preview.Token, Breakdown: preview.Classes}
	if !options.preview {
		return count
	}

	count.Fields = preview.Fields
	count.States = map[string]int64{}
	for state, messages := range preview.States {
		count.States[state.String()] = messages
	}

	for i := range preview.Samples {
		sample := r.messageToJSON(&preview.Samples[i])
		count.Samples = append(count.Samples, sample)
	}
	return count
}

// countWithoutPreview counts the messages in a state that match filter. With options.Classes, it breaks the count down
// by job class. With options.Select, it adds a selection: a token that limits a later bulk action to the counted
// messages.
func (r *request) countWithoutPreview(
	state storage.MessageState, filter storage.MessageFilter, options countOptions,
) (count apitypes.Count, err error) {
	name := []byte(r.scope.Name)

	switch {
	case options.Select && options.Classes:
		count.Count, count.Selection, count.Breakdown, err = r.store.SelectClasses(r.Context(), name, state, filter)
	case options.Select:
		count.Count, count.Selection, err = r.store.SelectMessages(r.Context(), name, state, filter)
	case options.Classes:
		count, err = r.countByClass(name, state, filter)
	default:
		count.Count, err = r.store.CountMessages(r.Context(), name, state, filter)
	}
	return count, err
}

// countByClass counts the messages that match filter, with a breakdown by job class. It does not save them as a
// selection for a later bulk action, because the store keeps only a limited number of those.
func (r *request) countByClass(
	name []byte, state storage.MessageState, filter storage.MessageFilter,
) (apitypes.Count, error) {
	backlog, err := r.store.CountClasses(r.Context(), name, state, filter, scanLimit)
	count := apitypes.Count{Count: backlog.Scanned, Breakdown: backlog.Breakdown}
	if err != nil {
		return count, err
	}

	if backlog.ClassesPartial { // the scan has stopped before the end
		count.Count, err = r.store.CountMessages(r.Context(), name, state, filter)
	}
	return count, err
}

// unreadField returns the value of the JSON field "unread", the number of bodies that a search could not read. It
// returns nil, which omits the field, if there is no search.
func unreadField(search string, unread int64) *int64 {
	if search == "" {
		return nil
	}
	return &unread
}
