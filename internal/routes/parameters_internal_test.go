package routes

import (
	"cmp"
	"maps"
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
	text, err := os.ReadFile("../../admin/api/openapi.yaml")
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
