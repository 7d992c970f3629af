package manual

import (
	"context"
	"fmt"
	"html"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"qserver"
	"qserver/admin/dashboard"
)

var sample = fstest.MapFS{
	"docs/README.md": {Data: []byte("# Contents\n## Start\n- [first](a.md)\n")},
	"docs/a.md": {Data: []byte("# Alpha\n## The `-sync` _flag_, v1.8\n## Again\n## Again\n<a id=\"old\"></a>\n\n" +
		"[source](../x/y.go) [top](../README.md#top) [site](https://example.com/a.md)\n\n" +
		"| n |\n| --: |\n| `a\\|b` |\n")},
	"docs/b.md": {Data: []byte("# Beta\nThe size of an item has a max.\n" +
		"## While\n- ERROR: hello `<b>` (HandsOn) app:setTimeout concurrent\\_checks\n" +
		"## Flags\n| flag |\n| - |\n| `-max-item-size N` |\n| `-code N` |\n## Code\n```\nqueue_retries_total\n```\n")},
	"README.md": {Data: []byte("# Top\n")},
}

func get(h http.Handler, target string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
	return w
}

// TestCrawl follows every link, anchor and picture of the real manual, behind a proxy with a path prefix.
func TestCrawl(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle("/docs", Handler(qserver.Manual()))
	mux.Handle("/docs/", Handler(qserver.Manual()))
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if !dashboard.Serve(w, r) {
			http.NotFound(w, r)
		}
	})

	responses := make(map[string]*httptest.ResponseRecorder)
	var visit func(from, to *url.URL)
	visit = func(from, to *url.URL) {
		w := responses[to.Path]
		if w == nil {
			w = get(http.StripPrefix("/prefix", mux), to.Path)
			responses[to.Path] = w
			for _, link := range localLinks(t, to, w) {
				visit(to, link)
			}
		}
		if w.Code != http.StatusOK || to.Fragment != "" && !strings.Contains(w.Body.String(), `id="`+to.Fragment+`"`) {
			t.Errorf("%v: dead link to %s (status %d)", from, to, w.Code)
		}
	}

	visit(nil, &url.URL{Path: "/prefix/docs/"})
	fs.WalkDir(qserver.Manual(), ".", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) != "" && name != "." {
			visit(nil, &url.URL{Path: "/prefix/" + addressOf(name)})
		}
		return err
	})
}

// localLinks returns the links of an HTML page to the same site. It also reports what the page could not display.
func localLinks(t *testing.T, page *url.URL, w *httptest.ResponseRecorder) (links []*url.URL) {
	if w.Code != http.StatusOK || !strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") {
		return nil
	}
	body := w.Body.String()
	for _, unsupported := range []string{` style="`, "<style", "<script>", "language-mermaid"} {
		if strings.Contains(body, unsupported) {
			t.Errorf("%s contains %s", page, unsupported)
		}
	}

	for _, attribute := range []string{` href="`, ` src="`, ` action="`} {
		for _, rest := range strings.Split(body, attribute)[1:] {
			value, _, _ := strings.Cut(rest, `"`)
			link, err := page.Parse(html.UnescapeString(value))
			if err != nil {
				t.Fatal(err)
			}
			if link.Scheme == "" {
				links = append(links, link)
			}
		}
	}
	return links
}

func TestResponses(t *testing.T) {
	for _, tt := range []struct {
		target string
		status int
		want   string
	}{
		{"/docs/a", 200, `<h2 id="the--sync-flag-v18">`},
		{"/docs/a.md", 200, `<h2 id="again-1">`},
		{"/docs/a", 200, `<a id="old">`},
		{"/docs/a", 200, `source (<code>x/y.go</code>)`},
		{"/docs/a", 200, `"./../docs/repository/README#top"`},
		{"/docs/a", 200, `"https://example.com/a.md"`},
		{"/docs/a", 200, `<td align="right" data-label="n"><code>a|b</code>`},
		{"/docs", 200, `<a rel="next" href="./docs/a">Next: Alpha`},
		{"/docs/a", 200, `<footer><a href="./../docs">All pages`},
		{"/docs?q=hlelo", 200, `Searched for hello instead of hlelo.`},
		{"/docs/b", 200, `<code class="unbroken">-code N</code>`},
		{"/docs/a/", 200, `"./../../docs/a" aria-current="page">Alpha`},
		{"/docs/no/such", 404, `"./../../docs/a"`},
		{"/docs/no%2Fsuch", 404, `"./../docs/a"`},
		{"/docs/../README.md", 404, "Page not found"},
		{"/docs?q=hello", 200, `"./docs/b#while">Beta › While`},
		{"/docs?q=hello", 200, `ERROR: <mark>hello</mark> &lt;b&gt;`},
		{"/docs?q=%22%3E%3Ci", 200, `value="&#34;&gt;&lt;i"`},
		{"/docs?q=%FF*(", 200, "No page has these words"},
		{"/docs?q=%FF%00", 200, "value=\"\uFFFD\uFFFD\""},
		{"/docs?q=+", 200, `<h1 id="contents">`},
	} {
		w := get(Handler(sample), tt.target)
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("%s: want %d with %s, got %d with\n%s", tt.target, tt.status, tt.want, w.Code, w.Body)
		}
	}
}

// A page that the contents listed twice would send its readers in a circle.
func TestNextLinksVisitEachPageOnce(t *testing.T) {
	files := qserver.Manual()
	visited := make(map[string]bool)
	for next := nextEntry(sidebar(files, nil), contentsPage); next != nil; {
		name := fileAt(files, next.Address)
		if visited[name] {
			t.Fatalf("%s comes twice", name)
		}
		visited[name] = true
		next = nextEntry(sidebar(files, readPage(files, name)), name)
	}
	if !visited["docs/architecture.md"] {
		t.Errorf("the links end after %d pages", len(visited))
	}
}

// Each link of a page has a "../" for each slash of its path.
func TestDeepPathGetsShortReply(t *testing.T) {
	slashes := strings.Repeat("/", 1000)
	for _, target := range []string{
		"/docs" + slashes,
		"/docs/a" + slashes,
		"/docs" + slashes + "?q=hello",
		"/docs" + strings.Repeat("/x", 1000),
	} {
		if w := get(Handler(sample), target); w.Code != http.StatusNotFound || w.Body.Len() > 100 {
			t.Errorf("%.20s…: got %d with %d bytes, want a short 404", target, w.Code, w.Body.Len())
		}
	}
}

func TestSearchFindsTheSection(t *testing.T) {
	for anchor, queries := range map[string][]string{
		"while": {"while", "ERROR: hello", "12:00 error: hello /tmp/7", "handson", "setTimeout", "concurrent_checks"},
		"flags": {"-max-item-size", "--max-item-size=5", "QSERVER_MAX_ITEM_SIZE", "-code"},
		"code":  {`queue_retries_total{x="y"}`, "queue_", "retry"},
	} {
		for _, query := range queries {
			if got, _ := search(sample, query); len(got) != 1 || got[0].Address != "docs/b#"+anchor {
				t.Errorf("%q finds %v, want only #%s", query, got, anchor)
			}
		}
	}
}

func TestSuggestedTopicsCanBeRead(t *testing.T) {
	for query, want := range map[string]string{
		"hello":             "## While\n",
		"../README.md":      "# Top\n",
		"(docs/b.md#code).": "## Code\n",
	} {
		topic := Suggest(sample, query)[0]
		if got, err := Read(sample, topic); !strings.HasPrefix(string(got), want) {
			t.Errorf("%s suggests %s: got %q, %v, want %q", query, topic, got, err, want)
		}
	}
}

func TestLongQueryIsCut(t *testing.T) {
	var filler strings.Builder
	for i := range maxTerms {
		fmt.Fprintf(&filler, " w%d ", i)
	}
	if got, _ := search(sample, "hello"+filler.String()+"alpha"); len(got) != 1 || got[0].Page != "Beta" {
		t.Errorf("got %v, want only the page with the first word", got)
	}
}

func TestOnlySearchesWaitForASearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, start := Handler(sample), time.Now()
		get(h, "/docs?q=hello")

		gone, cancel := context.WithCancel(t.Context())
		cancel()
		h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(gone, "GET", "/docs?q=hello", nil))
		get(h, "/docs/a")
		if waited := time.Since(start); waited != 0 {
			t.Errorf("a page and an abandoned search waited %v", waited)
		}

		w := get(h, "/docs?q=hello")
		if waited := time.Since(start); waited != searchPause || !strings.Contains(w.Body.String(), "<mark>") {
			t.Errorf("the second search waited %v, want %v and a result:\n%s", waited, searchPause, w.Body)
		}
	})
}

func TestFloodIsRefusedBesideAnotherReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := Handler(sample).(*handler)
		for _, tt := range []struct {
			queue            *turns
			flood, bystander string
		}{
			{h.searches, "/docs?q=hello", "/docs/a"},
			{h.pages, "/docs/a", "/docs?q=hello"},
		} {
			wantServed := func(target string) {
				if w := get(h, target); w.Code != http.StatusOK {
					t.Errorf("%s in a flood of %s: status %d", target, tt.flood, w.Code)
				}
			}

			tt.queue.running <- struct{}{}
			for range cap(tt.queue.waiting) {
				go wantServed(tt.flood)
			}
			time.Sleep(time.Hour) // a slow turn refuses nobody who waits

			w := get(h, tt.flood)
			if w.Code != http.StatusServiceUnavailable || w.Header().Get("Retry-After") == "" {
				t.Errorf("one %s too many: got %d with %v", tt.flood, w.Code, w.Header())
			}
			wantServed(tt.bystander)

			<-tt.queue.running
			time.Sleep(time.Hour)
			wantServed(tt.flood)
		}
	})
}

// stalledClient reads nothing until ctx ends.
type stalledClient struct {
	http.ResponseWriter
	ctx context.Context
}

func (c stalledClient) Write([]byte) (int, error) {
	<-c.ctx.Done()
	return 0, c.ctx.Err()
}

func TestStalledClientHoldsNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := Handler(sample)
		go h.ServeHTTP(stalledClient{httptest.NewRecorder(), t.Context()}, httptest.NewRequest("GET", "/docs/a", nil))
		synctest.Wait()

		if w := get(h, "/docs/a"); w.Code != http.StatusOK {
			t.Errorf("the next reader got status %d", w.Code)
		}
	})
}
