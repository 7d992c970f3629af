package dashboard_test

import (
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/admin/dashboard"
)

func get(t *testing.T, target, accept string) *http.Response {
	t.Helper()
	r, w := httptest.NewRequest("GET", target, nil), httptest.NewRecorder()
	r.Header.Set("Accept", accept)
	if !dashboard.Serve(w, r) {
		return nil
	}
	return w.Result()
}

func text(t *testing.T, r *http.Response) string {
	t.Helper()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

const browser = "text/html,application/xhtml+xml,*/*;q=0.8"

// Each page names files that are there, and runs under a policy without inline scripts and other hosts.
func TestPages(t *testing.T) {
	for _, path := range []string{"/", "/queues", "/queue?name=a", "/message?name=a&id=1", "/retries", "/failures", "/dead", "/recurring", "/workers", "/servers", "/log", "/login",
		"/classes", "/class?name=a&class=B", "/search", "/job-log", "/batches"} {
		page := get(t, path, browser)
		if page == nil {
			t.Errorf("no page %s", path)
			continue
		}
		if policy := page.Header.Get("Content-Security-Policy"); !strings.HasPrefix(policy, "default-src 'none'; script-src 'self';") || strings.Contains(policy, "unsafe") {
			t.Errorf("%s: policy %q", path, policy)
		}
		addresses := regexp.MustCompile(`(?:src|href)="([^"]*)"`).FindAllStringSubmatch(text(t, page), -1)
		if len(addresses) < 5 {
			t.Errorf("%s names only the files %v", path, addresses)
		}
		for _, a := range addresses {
			if strings.HasPrefix(a[1], "api/") {
				continue // answers that each page needs
			}
			file := get(t, "/"+a[1], "*/*")
			if file == nil || !strings.Contains(file.Header.Get("Cache-Control"), "immutable") || file.Header.Get("Content-Type") == "" {
				t.Errorf("%s names %s: %v", path, a[1], file)
			}
		}
	}
}

func TestRedirectWithoutScripts(t *testing.T) {
	for page, want := range map[string]string{"/dead": "?plain=1", "/job-log?search=4711": "api/v1/job-log?search=4711"} {
		if got := text(t, get(t, page, browser)); !strings.Contains(got, "url="+want+`"`) {
			t.Errorf("%s does not lead to %s: %s", page, want, got)
		}
	}
}

// Programs are told where they find the same.
func TestPrograms(t *testing.T) {
	if hint := text(t, get(t, "http://h:1978/", "*/*")); !strings.Contains(hint, "curl http://h:1978/api/v1/summary ") {
		t.Errorf("hint: %s", hint)
	}
	for page, want := range map[string]string{
		"/queues?filter=a":     "/api/v1/queues?filter=a",
		"/queue?name=a%2Fb":    "/api/v1/queue?name=a%2Fb",
		"/message?id=7&name=a": "/api/v1/queue/messages/7?id=7&name=a",
		"/log":                 "/api/v1/audit",
		"/job-log?name=%FF":    "/api/v1/job-log?queue=%FF",
		"/login":               "",
		"/static/x":            "",
		"/api/v1/queues":       "",
	} {
		if get(t, page, "*/*") != nil && page != "/login" {
			t.Errorf("%s is answered with a page", page)
		}
		u, err := url.Parse(page)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if to := dashboard.API(u, "/api/v1"); to != nil {
			got = to.String()
		}
		if got != want {
			t.Errorf("%s: %q, want %q", page, got, want)
		}
	}
}

// Each text that a module names is there, in all languages, and each text is used.
func TestTexts(t *testing.T) {
	files := os.DirFS("static")
	names, err := fs.Glob(files, "*.js")
	if err != nil {
		t.Fatal(err)
	}
	var code strings.Builder
	var table string
	for _, name := range names {
		b, err := fs.ReadFile(files, name)
		if err != nil {
			t.Fatal(err)
		}
		if name == "texts.js" {
			table = string(b)
		} else {
			code.Write(b)
		}
	}
	texts := make(map[string]bool)
	for _, row := range regexp.MustCompile(`(?m)^  '([^']+)': \['([^']+)', '([^']+)'\],$`).FindAllStringSubmatch(table, -1) {
		texts[row[1]] = true
		variables := regexp.MustCompile(`\{(\w+)\}`)
		for _, v := range variables.FindAllString(row[2], -1) {
			if !strings.Contains(row[3], v) && v != "{state}" {
				t.Errorf("%s: %s is only in one language", row[1], v)
			}
		}
	}
	if rows := strings.Count(table, "\n  '"); rows != len(texts) {
		t.Errorf("%d of %d texts have not the form that this test reads", rows-len(texts), rows)
	}
	for _, use := range regexp.MustCompile(`\btx?\('([^']+)'`).FindAllStringSubmatch(code.String(), -1) {
		if !texts[use[1]] {
			t.Errorf("there is no text %s", use[1])
		}
	}
	description, err := os.ReadFile("../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	kinds := regexp.MustCompile(`kind: \{enum: \[(no_worker, [^\]]*)\]`).FindSubmatch(description)
	if kinds == nil {
		t.Fatal("the API's description has no kinds of problems")
	}
	for kind := range strings.SplitSeq(string(kinds[1]), ", ") {
		if !texts["say."+kind] {
			t.Errorf("the problem %s has no sentence", kind)
		}
	}
	var built []*regexp.Regexp // keys of which a part is only known in the browser, as in t(`say.${kind}`)
	for _, use := range regexp.MustCompile("`([a-z.]+\\.)\\$\\{[^}]*\\}([^`$]*)`").FindAllStringSubmatch(code.String(), -1) {
		built = append(built, regexp.MustCompile("^"+regexp.QuoteMeta(use[1])+".+"+regexp.QuoteMeta(use[2])+"$"))
	}
	for key := range texts {
		if !strings.Contains(code.String(), "'"+key+"'") && !slices.ContainsFunc(built, func(b *regexp.Regexp) bool { return b.MatchString(key) }) {
			t.Errorf("nothing uses the text %s", key)
		}
	}
}

// TestPrintedLinks checks that the runbooks exist.
func TestEachProblemHasARunbook(t *testing.T) {
	constants, err := os.ReadFile("../../internal/apitypes/problems.go")
	if err != nil {
		t.Fatal(err)
	}
	runbooks, err := os.ReadFile("static/runbooks.js")
	if err != nil {
		t.Fatal(err)
	}

	kinds := regexp.MustCompile(`\bProblem\w+ += "(\w+)"`).FindAllStringSubmatch(string(constants), -1)
	if len(kinds) == 0 {
		t.Fatal("found no kinds of problems; have they moved?")
	}
	for _, kind := range kinds {
		if !regexp.MustCompile(`\n  ` + kind[1] + `: 'docs/[\w-]+\.md#[\w-]+',`).Match(runbooks) {
			t.Errorf("the problem %s has no section of the manual in runbooks.js", kind[1])
		}
	}
}
