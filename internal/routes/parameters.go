package routes

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"qserver/storage/settings"
)

// selectors are the parameters that select queues or messages. A read that ignored one would return the wrong rows.
var selectors = strings.Fields("error filter group id key prefix queue state")

// instructions are the names that say what a write does: as a parameter, a JSON field, a key option or a queue setting.
var instructions = slices.Concat(selectors, settings.Names(), strings.Fields(`
	ack address batch body body_base64 bury count dedup defaultbackoff delay do expect expected fail failed_until_ms flags force ids lease limit
	line master missed or paused peek position pri priority queue_escaped rate receipts release requeue text timeout to to_escaped trace
	ttl ttl_ms unique until wait what worker`))

// jsonBody stands in inputs for a request body, whose fields the handler checks.
const jsonBody = "{}"

// inputs lists the query parameters of the API's endpoints. The others take neither parameters nor a body.
var inputs = map[string]string{
	"GET /queues":                           "after counted filter limit order prefix sort",
	"PATCH /queues/{name}/settings":         jsonBody,
	"POST /queues/{name}/pause":             jsonBody,
	"GET /queues/{name}/messages":           "after error filter group id limit state",
	"POST /queues/{name}/messages":          jsonBody,
	"GET /queues/{name}/count":              "error filter group id state",
	"GET /queues/{name}/messages/{id}":      "group",
	"GET /queues/{name}/messages/{id}/body": "group",
	"POST /queues/{name}/take":              jsonBody,
	"POST /queues/{name}/ack":               jsonBody,
	"POST /queues/{name}/requeue":           jsonBody,
	"POST /queues/{name}/fail":              jsonBody,
	"GET /queues/{name}/groups":             "limit",
	"GET /queues/{name}/keys":               "key",
	"DELETE /queues/{name}/keys":            "key",
	"GET /queues/{name}/retries":            "after filter limit",
	"GET /queues/{name}/failures":           "after filter limit",
	"GET /queues/{name}/errors":             "after filter limit",
	"POST /queues/{name}/actions":           jsonBody,
	"GET /queues/{name}/history":            "range",
	"PATCH /patterns/{pattern}/settings":    jsonBody,
	"POST /patterns/{pattern}/pause":        jsonBody,

	"GET /settings":           "after limit",
	"GET /retries":            "after filter limit",
	"GET /failures":           "after filter limit",
	"GET /errors":             "after filter limit",
	"GET /history":            "range",
	"POST /marks":             jsonBody,
	"GET /connections":        "after limit",
	"GET /audit":              "after filter limit",
	"GET /cron":               "after limit",
	"PUT /cron/{job}":         jsonBody,
	"POST /promote":           "force",
	"POST /follow":            "master timeout",
	"POST /cluster/members":   "address",
	"DELETE /cluster/members": "address",
	"POST /cluster/leader":    "address",
}

func (r Route) input() string { return inputs[r.Methods[0]+" "+strings.TrimPrefix(r.Path, APIPrefix)] }

// TakesBody reports whether an endpoint of the API reads the request's body.
func (r Route) TakesBody() bool { return r.input() == jsonBody }

// CheckQuery returns an error if the endpoint would ignore a parameter that means something to qserver. Any other parameter may be
// meant for a cache or a proxy.
func (r Route) CheckQuery(query url.Values) error {
	taken := strings.Fields(r.input())
	for _, name := range slices.Sorted(maps.Keys(query)) {
		values := query[name]
		switch {
		case slices.Contains(taken, name), name == "name" && strings.Contains(r.Path, "{name"):
			if slices.Min(values) != slices.Max(values) {
				return fmt.Errorf("query parameter %s has several values: give one", name)
			}
		case r.Has(Mutates) && IsInstruction(name), slices.Contains(selectors, name) && slices.Max(values) != "":
			return r.Ignores("query parameter " + name)
		}
	}
	return nil
}

// IsInstruction reports whether a write must not ignore a parameter or field of this name.
func IsInstruction(name string) bool { return slices.Contains(instructions, name) }

// Ignores returns the error for a part of a request that the endpoint does not read.
func (r Route) Ignores(part string) error {
	takes := "no options"
	if r.TakesBody() {
		takes = "its options in a JSON body"
	} else if r.input() != "" {
		takes = "only these query parameters: " + strings.ReplaceAll(r.input(), " ", ", ")
	}
	return fmt.Errorf("%s would be ignored; this endpoint takes %s", part, takes)
}
