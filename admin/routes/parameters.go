package routes

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"qserver/internal/value"
	"qserver/storage/settings"
)

// selectors are the parameters that select queues or messages. A list that ignored one would return the wrong rows.
var selectors = strings.Fields("error filter group id key prefix queue state")

// instructions are the names that say what a write does: as a parameter, a JSON field, a key option or a queue setting.
var instructions = slices.Concat(selectors, settings.Names(), strings.Fields(`
	ack address batch body body_base64 bury count dedup defaultbackoff delay do expect expected fail failed_until_ms flags ids lease limit
	line master missed or paused peek position pri priority queue_escaped rate receipts release requeue selection text to to_escaped trace
	ttl ttl_ms unique until wait what worker`))

// jsonBody marks the endpoints in inputs that take a request body. Their handlers check its fields.
const jsonBody = "{}"

// inputs lists the query parameters of the API's endpoints. The others take neither parameters nor a body.
var inputs = map[string]string{
	"GET /queues":                           "after counted filter limit order prefix sort",
	"PATCH /queues/{name}/settings":         jsonBody,
	"POST /queues/{name}/pause":             jsonBody,
	"GET /queues/{name}/messages":           "after batch class error failed_until_ms filter group id ignore_case limit search state",
	"POST /queues/{name}/messages":          jsonBody,
	"GET /queues/{name}/count":              "batch class classes error failed_until_ms filter group id ignore_case preview progress redrive search select state",
	"GET /queues/{name}/backlog":            "state",
	"GET /queues/{name}/classes":            "after class limit",
	"GET /queues/{name}/messages/{id}":      "group",
	"GET /queues/{name}/messages/{id}/body": "group",
	"POST /queues/{name}/import-check":      jsonBody,
	"POST /queues/{name}/take":              jsonBody,
	"POST /queues/{name}/ack":               jsonBody,
	"POST /queues/{name}/requeue":           jsonBody,
	"POST /queues/{name}/fail":              jsonBody,
	"GET /queues/{name}/groups":             "limit",
	"GET /queues/{name}/keys":               "key",
	"DELETE /queues/{name}/keys":            "key running",
	"GET /queues/{name}/retries":            "after class filter limit",
	"GET /queues/{name}/failures":           "after class filter limit",
	"GET /queues/{name}/errors":             "after class filter limit",
	"POST /queues/{name}/actions":           jsonBody,
	"GET /queues/{name}/history":            "range",
	"PATCH /patterns/{pattern}/settings":    jsonBody,
	"POST /patterns/{pattern}/pause":        jsonBody,

	"GET /batches":                               "after callbacks limit",
	"GET /queues/{name}/batches":                 "after callbacks limit",
	"DELETE /queues/{name}/batches/{batch}":      "id",
	"POST /queues/{name}/batches/{batch}/close":  "id",
	"POST /queues/{name}/batches/{batch}/abort":  "id",
	"POST /queues/{name}/batches/{batch}/cancel": "id",

	"GET /settings":           "after limit",
	"GET /retries":            "after class filter limit",
	"GET /failures":           "after class filter limit",
	"GET /errors":             "after class filter limit",
	"GET /search":             "after class ignore_case limit search",
	"GET /classes":            "after class limit",
	"GET /job-log":            "after class error id ignore_case limit outcome queue search since until",
	"GET /history":            "range",
	"POST /marks":             jsonBody,
	"GET /connections":        "after limit",
	"POST /backup":            "confirm",
	"GET /audit":              "after filter limit",
	"GET /cron":               "after limit",
	"PUT /cron/{job}":         jsonBody,
	"POST /promote":           "force",
	"POST /follow":            "master timeout",
	"POST /cluster/members":   "address",
	"DELETE /cluster/members": "address",
	"POST /cluster/leader":    "address",
}

// input returns what the endpoint accepts: its query parameters separated by spaces, jsonBody, or "" for nothing.
func (r Route) input() string {
	path := strings.TrimPrefix(r.Path, APIPrefix)
	endpoint := r.Methods[0] + " " + path // such as "GET /queues"
	return inputs[endpoint]
}

// TakesBody reports whether an endpoint of the API reads the request's body.
func (r Route) TakesBody() bool { return r.input() == jsonBody }

// CheckQuery returns an error if the endpoint would ignore a query parameter that changes the meaning of the request,
// such as a filter on a deletion that supports none. Other unknown parameters pass, because they may be meant for a
// cache or a proxy. inBody returns a field of the request's body, which a parameter may repeat.
func (m Match) CheckQuery(query url.Values, inBody func(name string) string) error {
	for _, name := range slices.Sorted(maps.Keys(query)) {
		for _, value := range query[name] {
			if err := m.checkParameter(name, value, query, inBody); err != nil {
				return err
			}
		}
	}

	return nil
}

// checkParameter returns an error if the endpoint would ignore this value of a query parameter, although it changes
// the meaning of the request. inBody returns a field of the request's body, which the parameter may repeat.
func (m Match) checkParameter(name, value string, query url.Values, inBody func(name string) string) error {
	// In a worker's request, such as take?name=worker1, the name is a label. Elsewhere it may be meant as the queue.
	namesQueue := name == "name" && value != "" && m.changesQueue() && !m.isForWorkers()
	namesOtherQueue := namesQueue && value != m.Scope.String()

	switch {
	case namesOtherQueue:
		return fmt.Errorf("query parameter name would be ignored; the request is for the queue %q", m.Scope)
	case m.takesParameter(name):
		conflictsWithFirst := value != "" && value != query.Get(name)
		if conflictsWithFirst {
			return fmt.Errorf("query parameter %s has several values: give one", name)
		}
	case m.isUnsafeToIgnore(name, value):
		repeatsBody := m.TakesBody() && value != "" && inBody(name) == value
		if !repeatsBody {
			return m.ignoredPartError("query parameter " + name)
		}
	}

	return nil
}

// CheckUnusedBody checks the body fields of a request whose endpoint reads no body. It returns an error for a field
// that is unsafe to ignore, such as a filter on a deletion, unless the query has the same value, so that nothing is
// lost.
func (m Match) CheckUnusedBody(fields, query url.Values) error {
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		for _, value := range fields[name] {
			if m.isUnsafeToIgnore(name, value) && value != query.Get(name) {
				return m.ignoredPartError("body field " + name)
			}
		}
	}

	return nil
}

// UnusedParameters returns the sorted names of the query parameters that the endpoint does not read. The result is never nil.
func (r Route) UnusedParameters(query url.Values) []string {
	names := slices.AppendSeq([]string{}, maps.Keys(query))
	slices.Sort(names)
	return slices.DeleteFunc(names, r.takesParameter)
}

// takesParameter reports whether the endpoint reads this query parameter.
func (r Route) takesParameter(name string) bool {
	parameters := strings.Fields(r.input())
	if slices.Contains(parameters, name) {
		return true
	}

	// The queue in the path can also be given as a parameter, as in /queue/settings?name=Q.
	return name == "name" && strings.Contains(r.Path, "{name")
}

// listsJobs reports whether the endpoint lists or counts jobs, which shows in its taking a class or a state.
func (r Route) listsJobs() bool { return r.takesParameter("class") || r.takesParameter("state") }

// listsBatches reports whether the endpoint lists batches.
func (r Route) listsBatches() bool { return strings.HasSuffix(r.Path, "/batches") }

// enqueues reports whether the endpoint adds messages. A webhook's sender may give it any parameters of its own.
func (r Route) enqueues() bool { return r.Has(Mutates) && strings.HasSuffix(r.Path, "/messages") }

// changesQueue reports whether the request changes a queue, or messages that are already in it.
func (m Match) changesQueue() bool {
	writesToQueue := m.Scoped && m.Has(Mutates)
	return writesToQueue && !m.enqueues()
}

// isForWorkers reports whether the endpoint reserves messages, or reports on reserved ones.
func (r Route) isForWorkers() bool { return strings.HasSuffix(r.Path, "/take") || r.takesReceipts() }

// takesReceipts reports whether the endpoint acts only on the deliveries that its body lists.
func (r Route) takesReceipts() bool {
	return slices.Contains([]string{"ack", "fail", "requeue"}, path.Base(r.Path))
}

// baseName reduces spellings such as ID, id[] and filter.text to the names id and filter.
func baseName(name string) string {
	if end := strings.IndexAny(name, "[."); end >= 0 {
		name = name[:end]
	}
	return strings.ToLower(name)
}

// AsksForDryRun reports whether a parameter or field tells a write to change nothing, which no write supports.
func (r Route) AsksForDryRun(name, text string) bool {
	if !r.Has(Mutates) {
		return false
	}

	enabled, err := value.ParseBool(text)
	explicitlyOff := err == nil && !enabled // as in dry_run=false
	if explicitlyOff {
		return false
	}

	switch strings.ToLower(name) {
	case "dry_run", "dry-run", "dryrun":
		return true
	case "look", "preview":
		return !r.enqueues()
	}

	return false
}

// isUnsafeToIgnore reports whether a request must be refused for a parameter or body field that its endpoint does not
// take, because ignoring it could give a wrong result. For example, ignoring a selector such as class=Mail would apply
// a deletion to the whole queue.
func (m Match) isUnsafeToIgnore(name, value string) bool {
	// The rules are strictest for requests that change a queue or the messages already in it.
	if m.changesQueue() {
		name = baseName(name) // also catch spellings such as ID and id[]
	}

	if m.AsksForDryRun(name, value) {
		return true // no endpoint has a dry run, so the change would be real
	}

	if value == "" {
		// This is harmless, except when starting a bulk action: ?id=$UNSET must not select every message.
		startsBulkAction := m.isBulkActionPath() && m.Has(Mutates)
		return startsBulkAction && (IsSelector(name) || name == "batch")
	}
	if m.repeatsPath(name, value) { // as in /queues/mail?queue=mail
		return false
	}

	return m.couldAffectResult(name, value)
}

// isBulkActionPath reports whether the request is for the bulk actions of a queue or pattern.
func (m Match) isBulkActionPath() bool { return m.Scoped && strings.HasSuffix(m.Path, "/actions") }

// couldAffectResult reports whether a client could expect a parameter that the endpoint does not take to affect what
// the request changes or lists.
func (m Match) couldAffectResult(name, value string) bool {
	switch {
	case name == "class", name == "search":
		// These select jobs, which has no meaning for other requests, such as an enqueue or an ack.
		return m.listsJobs() || (m.changesQueue() && !m.takesReceipts())
	case name == "batch" && !m.Has(Mutates):
		// In other lists, such as that of the queues, it may be a page size.
		return m.listsJobs() || m.listsBatches()
	case name == "ignore_case":
		// The action would miss the messages that differ in case.
		return m.isBulkActionPath() && value != "false"
	case name == "state" && m.takesParameter("search"):
		// /search?state=dead would return messages in other states too.
		return true
	case m.Has(Mutates):
		return m.couldAlterWrite(name)
	}
	return m.couldNarrowList(name)
}

// couldAlterWrite reports whether a client that sends this unsupported parameter to a mutating endpoint probably
// expects it to have an effect. The caller then refuses the request. For example, ignoring "until" would pause a
// recurring job for good.
func (m Match) couldAlterWrite(name string) bool {
	resumes := strings.HasSuffix(m.Path, "/resume")
	deletesByID := m.Methods[0] == http.MethodDelete && m.ID != ""
	pausesJob := strings.HasSuffix(m.Path, "{job}/pause")

	switch {
	case resumes:
		// A client may repeat the options of its pause. Refuse only filters on the queue or pattern in the path.
		return m.Scoped && slices.Contains(selectors, name)
	case deletesByID:
		return false // a client may send the object that it deletes
	case pausesJob:
		return name == "until"
	case name == "join":
		return m.enqueues()
	case name == "running":
		return m.takesParameter(name) // such as in the body of a cancellation; elsewhere the word has no meaning
	}

	return IsInstruction(name)
}

// couldNarrowList reports whether the endpoint is a list, whose rows a parameter of this name may be meant to select.
func (m Match) couldNarrowList(name string) bool {
	if name == "state" {
		return false // a list that does not take a state implies it
	}

	isList := m.takesParameter("filter") || m.listsJobs() || m.listsBatches()
	return isList && slices.Contains(selectors, name)
}

// repeatsPath reports whether a parameter only repeats the message ID or the queue in the request's path.
func (m Match) repeatsPath(name, value string) bool {
	switch name {
	case "id":
		return value == m.ID
	case "queue":
		return m.Scoped && value == m.Scope.String()
	default:
		return false
	}
}

// IsSelector reports whether a parameter of this name may be meant to restrict a deletion to some queues or messages.
func IsSelector(name string) bool {
	name = baseName(name)
	return slices.Contains(selectors, name) || slices.Contains([]string{"class", "ids", "name", "search"}, name)
}

// IsInstruction reports whether a write must not ignore a parameter or field of this name.
func IsInstruction(name string) bool { return slices.Contains(instructions, name) }

// ignoredPartError returns the error for a part of a request that the endpoint does not read.
func (r Route) ignoredPartError(part string) error {
	takes := "no options"
	if r.TakesBody() {
		takes = "its options in a JSON body"
	} else if r.input() != "" {
		takes = "only these query parameters: " + strings.ReplaceAll(r.input(), " ", ", ")
	}

	return fmt.Errorf("%s would be ignored; this endpoint takes %s", part, takes)
}
