package routes_test

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"qserver/access"
	"qserver/admin/routes"
	"qserver/e2e/support/golden"
)

// TestEndpointTables checks the tables of endpoints in docs/http.md, which -update rewrites.
func TestEndpointTables(t *testing.T) {
	const path = "../../docs/http.md"
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	want := string(page)
	for _, table := range endpointTables(t) {
		header, _, _ := strings.Cut(table, "\n")
		old := regexp.MustCompile(regexp.QuoteMeta(header) + `\n(\|.*\n)+`)
		if !old.MatchString(want) {
			t.Fatalf("docs/http.md has no table with the header %s", header)
		}
		want = old.ReplaceAllLiteralString(want, table)
	}

	if *golden.Update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(page) != want {
		t.Error("the tables of docs/http.md are out of date: go test ./admin/routes -run TestEndpointTables -update")
	}
}

// endpointTables returns two tables of the endpoints below /api/v1 that the OpenAPI spec describes. The first explains
// the changes that producers and workers make, and the second lists all other requests by permission.
func endpointTables(t *testing.T) []string {
	summaries := readSummaries(t)
	forJobs := "| Request | Purpose |\n| --- | --- |\n"
	others := make(map[access.Permission][]string)
	lastMethod := make(map[access.Permission]string)

	methodOrder := []string{"GET", "POST", "PUT", "PATCH", "DELETE"}
	byMethod := func(a, b routes.Route) int {
		return slices.Index(methodOrder, a.Methods[0]) - slices.Index(methodOrder, b.Methods[0])
	}
	for _, route := range slices.SortedStableFunc(slices.Values(routes.Table), byMethod) {
		method, permission := route.Methods[0], route.Permission
		summary, described := summaries[method+" "+route.Path]
		path, inAPI := strings.CutPrefix(route.Path, routes.APIPrefix+"/")
		if !described || !inAPI {
			continue
		}

		path = shortenPath.Replace(path)
		changesQueue := route.Has(routes.Mutates) && strings.HasPrefix(path, "…")
		switch {
		case changesQueue && (permission == access.Put || permission == access.Take):
			forJobs += fmt.Sprintf("| `%s %s` | %s |\n", method, path, summary)
		case method != lastMethod[permission]:
			others[permission] = append(others[permission], method+" `"+path+"`")
			lastMethod[permission] = method
		default:
			others[permission] = append(others[permission], "`"+path+"`")
		}
	}

	var byPermission strings.Builder
	byPermission.WriteString("| Permission | Requests |\n| --- | --- |\n")
	for _, permission := range slices.Sorted(maps.Keys(others)) {
		fmt.Fprintf(&byPermission, "| %s | %s |\n", cmp.Or(permission.String(), "any"), strings.Join(others[permission], ", "))
	}
	return []string{forJobs, byPermission.String()}
}

var shortenPath = strings.NewReplacer("queues/{name}/", "…/",
	"{name}", "QUEUE", "{pattern}", "PATTERN", "{id}", "ID", "{batch}", "NAME", "{job}", "NAME")

// readSummaries returns the first clause of each operation's summary in the OpenAPI spec, by method and path.
func readSummaries(t *testing.T) map[string]string {
	text, err := os.ReadFile("../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var spec struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(text, &spec); err != nil {
		t.Fatal(err)
	}

	firstClause := regexp.MustCompile(`^[^,;(]*`)
	summaries := make(map[string]string)
	for path, item := range spec.Paths {
		for method, value := range item {
			if operation, ok := value.(map[string]any); ok { // not the list of parameters
				summary := firstClause.FindString(operation["summary"].(string))
				summaries[strings.ToUpper(method)+" "+path] = strings.TrimSpace(summary)
			}
		}
	}
	return summaries
}
