package repocheck

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"qserver"
	"qserver/admin/manual"
)

// printedLink matches docs/PAGE.md, docs/PAGE.md#ANCHOR and "HEADING" in docs/PAGE.md.
var printedLink = regexp.MustCompile(`(?:"([^"\\\n]+)\\?" in )?\b(docs/[\w/-]+\.md)(?:#([\w-]+))?`)

// TestPrintedLinks checks the links to the manual in the program, the dashboard, the client packages and the files that
// are installed with them. An <a id> does not count as an anchor, because it only marks where a section used to be.
func TestPrintedLinks(t *testing.T) {
	sources := goFiles(t)
	for _, dir := range []string{"admin", "clients", "packaging", "scripts/clients", "scripts/monitoring"} {
		addShippedFiles(t, sources, dir)
	}

	found := 0
	for name, source := range sources {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		for _, link := range printedLink.FindAllString(source, -1) {
			found++
			if _, err := manual.Read(qserver.Manual(), link); err != nil {
				t.Errorf("%s: qserver help %s: %v", name, link, err)
			}
		}
		for _, link := range brokenPrintedLinks(repo, source) {
			t.Errorf("%s: broken link %s", name, link)
		}
	}
	if found == 0 {
		t.Error("found no links; has their form changed?")
	}
}

func TestBrokenPrintedLinksAreFound(t *testing.T) {
	files := fstest.MapFS{"docs/a.md": {Data: []byte("# Top\n<a id=\"moved\"></a>\n## Start over\n")}}
	const source = `see docs/a.md, docs/a.md#start-over. Or "Start over" in docs/a.md, \"Top\" in docs/a.md (docs/b.md)
		docs/a.md#moved "Start" in docs/a.md, \"Gone\" in docs/a.md`

	want := []string{"docs/b.md", "docs/a.md#moved", `"Start" in docs/a.md`, `"Gone\" in docs/a.md`}
	if got := brokenPrintedLinks(files, source); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// brokenPrintedLinks returns the links in source whose page, anchor or heading does not exist.
func brokenPrintedLinks(files fs.FS, source string) (broken []string) {
	for _, link := range printedLink.FindAllStringSubmatch(source, -1) {
		title, page, anchor := link[1], link[2], link[3]
		if title != "" {
			anchor = slug(title)
		}
		if !exists(files, page, anchor) {
			broken = append(broken, link[0])
		}
	}
	return broken
}

// addShippedFiles adds the files under dir to sources, except for Go files, tests and installed dependencies.
func addShippedFiles(t *testing.T, sources map[string]string, dir string) {
	t.Helper()
	notShipped := []string{"test", "tests", "testdata", "node_modules", "vendor", "__pycache__"}
	err := fs.WalkDir(repo, dir, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains(notShipped, d.Name()):
			return fs.SkipDir
		case d.Type().IsRegular() && path.Ext(name) != ".go":
			sources[name] = read(t, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
