// Package openapi validates HTTP responses against an OpenAPI 3.1 spec, for tests. Load a [Description] with [Read],
// and pass each response to [Description.Check].
package openapi

import (
	"bytes"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"
)

// Description is an OpenAPI spec, with a record of the parts that responses have covered. It is not safe for
// concurrent use.
type Description struct {
	t       *testing.T
	doc     map[string]any
	schemas *jsonschema.Compiler
	called  map[string]bool // operations that have succeeded, such as "GET /api/v1/queues"
	seen    map[string]bool // JSON pointers to the properties that occurred in a response
}

// Read parses a spec in YAML, and fails the test if it cannot.
func Read(t *testing.T, text []byte) *Description {
	t.Helper()

	var raw any
	if err := yaml.Unmarshal(text, &raw); err != nil {
		t.Fatal(err)
	}

	asJSON, err := json.Marshal(raw) // the validator needs JSON's number types
	if err != nil {
		t.Fatal(err)
	}
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(asJSON))
	if err != nil {
		t.Fatal(err)
	}

	description := &Description{
		t:       t,
		doc:     doc.(map[string]any),
		schemas: jsonschema.NewCompiler(),
		called:  map[string]bool{},
		seen:    map[string]bool{},
	}
	if err := description.schemas.AddResource("openapi.json", doc); err != nil {
		t.Fatal(err)
	}
	return description
}

var pointer = strings.NewReplacer("~", "~0", "/", "~1")

// lookUp returns the object at a path of keys in the spec and its JSON pointer, or nil if there is none. It follows $ref.
func (d *Description) lookUp(path ...string) (found map[string]any, where string) {
	found = d.doc
	for i, name := range path {
		next, ok := found[name].(map[string]any)
		if !ok {
			return nil, ""
		}

		if ref, ok := next["$ref"].(string); ok {
			target := strings.Split(strings.TrimPrefix(ref, "#/"), "/")
			target = append(target, path[i+1:]...)
			return d.lookUp(target...)
		}

		found = next
		where += "/" + pointer.Replace(name)
	}
	return found, where
}

// Path returns the spec's template that matches a request path, such as /api/v1/queues/{name}, or "" if none does.
func (d *Description) Path(target string) string {
	partMatches := func(wanted, got string) bool {
		isParameter := strings.HasPrefix(wanted, "{")
		return isParameter || wanted == got
	}

	parts := strings.Split(target, "/")
	paths, _ := d.lookUp("paths")
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		wanted := strings.Split(path, "/")
		if slices.EqualFunc(wanted, parts, partMatches) {
			return path
		}
	}
	return ""
}

// Check fails the test if a response does not match the spec. It also records coverage for Unseen and Unanswered.
func (d *Description) Check(method, target string, status int, contentType string, body []byte) {
	d.t.Helper()

	target, _, _ = strings.Cut(target, "?")
	path := d.Path(target)
	methodKey := strings.ToLower(method)
	operation, _ := d.lookUp("paths", path, methodKey)
	if operation == nil {
		d.t.Errorf("%s %s is not in the description", method, target)
		return
	}

	code := responseKey(path, status)
	if code != "default" {
		d.called[method+" "+path] = true
	}

	// If the spec has no JSON schema for the response, only its media type can be checked.
	schema, where := d.lookUp("paths", path, methodKey, "responses", code, "content", "application/json", "schema")
	if schema == nil {
		content, _ := d.lookUp("paths", path, methodKey, "responses", code, "content")
		mediaType, _, _ := strings.Cut(contentType, ";")
		if content[mediaType] == nil {
			d.t.Errorf("%s %s: %d of type %s is not in the description", method, target, status, contentType)
		}
		return
	}

	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(body))
	if err != nil {
		d.t.Errorf("%s %s: %v in %s", method, target, err, body)
		return
	}
	if err := d.validate(where, value); err != nil {
		d.t.Errorf("%s %s: %d %s: %v", method, target, status, body, err)
	}
	d.markSeen(schema, where, value)
}

// responseKey returns the key under which the spec lists a response: its status, or "default" for an error. A 503 from
// /readyz is a regular answer.
func responseKey(path string, status int) string {
	succeeded := status == http.StatusOK || status == http.StatusAccepted
	notReady := path == "/readyz" && status == http.StatusServiceUnavailable
	if succeeded || notReady {
		return strconv.Itoa(status)
	}
	return "default"
}

// validate checks a decoded JSON value against the schema at the JSON pointer where.
func (d *Description) validate(where string, value any) error {
	compiled, err := d.schemas.Compile("openapi.json#" + where)
	if err != nil {
		return err
	}
	return compiled.Validate(value)
}

// markSeen records in d.seen which properties of schema occur in the decoded JSON value, at any depth, so that Unseen
// can list those that no test has covered. where is the schema's JSON pointer within the spec.
func (d *Description) markSeen(schema map[string]any, where string, value any) {
	// Follow a reference. Of several alternatives, only the first is tracked.
	if ref, ok := schema["$ref"].(string); ok {
		target := strings.Split(strings.TrimPrefix(ref, "#/"), "/")
		schema, where = d.lookUp(target...)
	}
	if alternatives, ok := schema["anyOf"].([]any); ok && value != nil {
		d.markSeen(alternatives[0].(map[string]any), where+"/anyOf/0", value)
	}

	switch value := value.(type) {
	case map[string]any:
		d.markPropertiesSeen(schema, where, value)
	case []any:
		if items, ok := schema["items"].(map[string]any); ok {
			for _, item := range value {
				d.markSeen(items, where+"/items", item)
			}
		}
	}
}

// markPropertiesSeen records in d.seen which properties of schema occur in a JSON object, at any depth. where is the
// schema's JSON pointer within the spec.
func (d *Description) markPropertiesSeen(schema map[string]any, where string, object map[string]any) {
	properties, _ := schema["properties"].(map[string]any)
	others, _ := schema["additionalProperties"].(map[string]any)
	for name, member := range object {
		if others != nil {
			d.markSeen(others, where+"/additionalProperties", member)
		}

		if property, ok := properties[name].(map[string]any); ok {
			propertyPointer := where + "/properties/" + name
			d.seen[propertyPointer] = true
			d.markSeen(property, propertyPointer, member)
		}
	}
}

// Unseen lists the properties in components/schemas that occurred in no checked response, in the form
// "schemas/NAME/PROPERTY". It does not list those that are nested in an unseen property.
func (d *Description) Unseen() (list []string) {
	schemas, _ := d.lookUp("components", "schemas")
	for name, schema := range schemas {
		list = d.appendUnseen(list, schema.(map[string]any), "/components/schemas/"+name)
	}

	slices.Sort(list)
	return list
}

// appendUnseen appends the unseen properties of one schema, whose JSON pointer is where.
func (d *Description) appendUnseen(list []string, schema map[string]any, where string) []string {
	properties, _ := schema["properties"].(map[string]any)
	for name, property := range properties {
		propertyPointer := where + "/properties/" + name
		if d.seen[propertyPointer] {
			list = d.appendUnseen(list, property.(map[string]any), propertyPointer)
			continue
		}

		// For example, /components/schemas/Queue/properties/name is listed as schemas/Queue/name.
		label := strings.ReplaceAll(propertyPointer, "/properties", "")
		label = strings.TrimPrefix(label, "/components/")
		list = append(list, label)
	}

	if items, ok := schema["items"].(map[string]any); ok {
		list = d.appendUnseen(list, items, where+"/items")
	}
	return list
}

// Unanswered lists the operations, such as "GET /api/v1/queues", for which Check has seen no successful response.
// A 503 from /readyz counts as successful.
func (d *Description) Unanswered() (list []string) {
	paths, _ := d.lookUp("paths")
	for path, methods := range paths {
		for method := range methods.(map[string]any) {
			if method == "parameters" {
				continue // not a method, but what the path's methods share
			}

			operation := strings.ToUpper(method) + " " + path
			if !d.called[operation] {
				list = append(list, operation)
			}
		}
	}

	slices.Sort(list)
	return list
}
