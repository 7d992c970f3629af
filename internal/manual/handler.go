// Package manual serves the manual as web pages under /docs, and finds its topics for qserver help.
// Start reading at Handler.
//
// Every request parses the Markdown that it needs, so the package has no cache or index to keep in memory.
package manual

import (
	"context"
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

// searchPause follows every search. It limits the CPU time that clients without a login can use.
const searchPause = 250 * time.Millisecond

// Handler returns the handler of /docs and the paths below it. files has the paths of the repository.
func Handler(files fs.FS) http.Handler {
	return &handler{files: files, searching: make(chan struct{}, 1)}
}

type handler struct {
	files     fs.FS
	searching chan struct{} // full during a search and its pause
}

// view is the data of page.html.
type view struct {
	Root    string // relative URL of the dashboard, so that links work behind a proxy with a path prefix
	Static  string // directory of the dashboard's files, relative to Root
	Sidebar []chapter

	Title   string
	Body    template.HTML
	Query   string
	Results []result
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	v := view{
		Root:  "./" + strings.Repeat("../", strings.Count(r.URL.EscapedPath(), "/")-1),
		Query: strings.TrimSpace(r.URL.Query().Get("q")),
	}
	name := fileAt(h.files, r.URL.Path)
	status := http.StatusOK

	var current *page
	switch {
	case v.Query != "":
		v.Title, v.Results = "Search results", h.searchInTurn(r.Context(), v.Query)
	case name == "":
		v.Title, status = "Page not found", http.StatusNotFound
	case isPage(h.files, name):
		current = readPage(h.files, name)
		v.Title, v.Body = titleOf(h.files, name), current.render(h.files, v.Root)
	default:
		h.serveFile(w, name)
		return
	}

	v.Sidebar = sidebar(h.files, current)
	v.Static = dashboard.BeginPage(w)
	w.WriteHeader(status)
	template.Must(template.New("page").Parse(layout)).Execute(w, v)
}

// searchInTurn runs one search at a time. It gives up if ctx ends while it waits.
func (h *handler) searchInTurn(ctx context.Context, query string) []result {
	select {
	case h.searching <- struct{}{}:
		defer func() { time.AfterFunc(searchPause, func() { <-h.searching }) }()
	case <-ctx.Done():
		return nil
	}

	return search(h.files, query)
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
