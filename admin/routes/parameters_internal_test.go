package routes

import (
	"cmp"
	"maps"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestInputsMatchTheSpec(t *testing.T) {
	type parameter struct {
		Name, In string
		Ref      string `yaml:"$ref"`
	}
	type operation struct {
		Parameters []parameter
		Body       any `yaml:"requestBody"`
	}
	var spec struct {
		Paths map[string]struct {
			Parameters []parameter
			Methods    map[string]operation `yaml:",inline"`
		}
		Components struct{ Parameters map[string]parameter }
	}
	text, err := os.ReadFile("../api/openapi.yaml")
	if err := cmp.Or(err, yaml.Unmarshal(text, &spec)); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{}
	for endpoint, item := range spec.Paths {
		for method, op := range item.Methods {
			var names []string
			for _, p := range slices.Concat(item.Parameters, op.Parameters) {
				if p = cmp.Or(spec.Components.Parameters[path.Base(p.Ref)], p); p.In == "query" {
					names = append(names, p.Name)
				}
			}
			if slices.Sort(names); op.Body != nil {
				names = append(names, jsonBody)
			}
			if rest, ok := strings.CutPrefix(endpoint, APIPrefix); ok && names != nil {
				want[strings.ToUpper(method)+" "+rest] = strings.Join(names, " ")
			}
		}
	}
	if !maps.Equal(inputs, want) {
		t.Errorf("inputs is\n%q\nbut openapi.yaml has\n%q", inputs, want)
	}
}

func TestWritesDropNoParameter(t *testing.T) {
	for _, route := range Table {
		if !route.Has(Mutates) || !strings.HasPrefix(route.Path, APIPrefix) {
			continue
		}
		m := Match{Route: route, Scoped: strings.Contains(route.Path, "{name}")}

		queries := strings.Fields("dry_run=true dry_run dry-run=1 dryRun=All dry_run=false&dry_run=true")
		if !route.TakesBody() {
			for name := range strings.FieldsSeq(route.input()) {
				queries = append(queries, name+"=a&"+name+"=b", name+"=&"+name+"=b")
			}
		}
		if !strings.HasSuffix(route.Path, "/messages") { // an enqueue selects nothing
			queries = append(queries, "look=true", "preview=true")
			if m.Scoped {
				queries = append(queries, strings.Fields("group=g id[]=1 filter.text=a State=dead")...)
			}
			if m.Scoped && !route.takesReceipts() {
				queries = append(queries, "class=A", "search=a")
			}
			if m.Scoped && !route.isForWorkers() {
				queries = append(queries, "name=other")
			}
		}

		for _, text := range queries {
			query, _ := url.ParseQuery(text)
			if m.CheckQuery(query, func(string) string { return "" }) == nil {
				t.Errorf("%s %s?%s: accepted, want an error", route.Methods[0], route.Path, text)
			}
		}
	}
}
