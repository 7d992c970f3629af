// Package manual serves the manual as web pages under /docs, and finds its topics for qserver help.
// Start reading at Handler.
//
// Every request parses the Markdown that it needs, so the package has no cache or index to keep in memory.
package manual

import (
	"bytes"
	_ "embed"
	"html/template"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"qserver/admin/dashboard"
)

//go:embed page.html
var layout string

const (
	maxWaitingPages    = 128
	maxWaitingSearches = 16
	searchPause        = 250 * time.Millisecond // follows every search

	maxDepth = 8 // directories in the path of a URL; each makes every link of the page longer
)

// Handler returns the handler of /docs and the paths below it. files has the paths of the repository.
func Handler(files fs.FS) http.Handler {
	return &handler{
		files:    files,
		pages:    newTurns(maxWaitingPages, 0),
		searches: newTurns(maxWaitingSearches, searchPause),
	}
}

type handler struct {
	files           fs.FS
	pages, searches *turns // separate, so that searches cannot keep a reader waiting
}

// view is the data of page.html.
type view struct {
	Root    string // relative URL of the dashboard, so that links work behind a proxy with a path prefix
	Static  string // directory of the dashboard's files, relative to Root
	Sidebar []chapter

	Title string
	Body  template.HTML
	Next  *entry

	Query       string
	Corrections []string
	Results     []result
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	depth := strings.Count(r.URL.EscapedPath(), "/") - 1
	if depth > maxDepth {
		http.NotFound(w, r)
		return
	}

	v := view{
		Root:  "./" + strings.Repeat("../", depth),
		Query: strings.TrimSpace(strings.ToValidUTF8(r.URL.Query().Get("q"), "\uFFFD")),
	}
	name := fileAt(h.files, r.URL.Path)

	queue, status := h.pages, http.StatusOK
	switch {
	case v.Query != "":
		queue = h.searches
	case name == "":
		status = http.StatusNotFound
	case !isPage(h.files, name):
		h.serveFile(w, name)
		return
	}

	v.Static = dashboard.BeginPage(w)
	var body bytes.Buffer // so that a slow client does not prolong its turn
	if !queue.run(r.Context(), func() { h.render(&body, name, v) }) {
		w.Header().Set("Retry-After", "5")
		http.Error(w, "Too many requests are waiting for the manual. Try again in a few seconds, or run: qserver help",
			http.StatusServiceUnavailable)
		return
	}

	w.WriteHeader(status)
	w.Write(body.Bytes())
}

// render writes the results of v.Query if there is one, and otherwise the named page.
func (h *handler) render(body *bytes.Buffer, name string, v view) {
	var current *page
	switch {
	case v.Query != "":
		v.Title = "Search results"
		v.Results, v.Corrections = search(h.files, v.Query)
	case name == "":
		v.Title = "Page not found"
	default:
		current = readPage(h.files, name)
		v.Title, v.Body = titleOf(h.files, name), current.render(h.files, v.Root)
	}

	v.Sidebar = sidebar(h.files, current)
	v.Next = nextEntry(v.Sidebar, name)
	template.Must(template.New("page").Parse(layout)).Execute(body, v)
}

// serveFile serves a picture, or an example as plain text.
func (h *handler) serveFile(w http.ResponseWriter, name string) {
	header := w.Header()
	switch path.Ext(name) {
	case ".png":
		header.Set("Content-Type", "image/png")
	case ".svg":
		// A diagram is a document with a policy of its own, and contains its styles.
		header.Set("Content-Type", "image/svg+xml")
		header.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'")
	default:
		header.Set("Content-Type", "text/plain; charset=utf-8")
	}

	content, _ := fs.ReadFile(h.files, name) // embedded files are always readable
	w.Write(content)
}
