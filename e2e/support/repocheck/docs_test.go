package repocheck

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var (
	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	localLink   = regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`)
	heading     = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

// TestLinks checks that every relative link in the manual leads to an existing file and heading.
func TestLinks(t *testing.T) {
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/decisions/*.md", "bench/*.md"} {
		pages, err := fs.Glob(repo, pattern)
		if err != nil || len(pages) == 0 {
			t.Fatalf("%s matches %d pages: %v", pattern, len(pages), err)
		}
		for _, page := range pages {
			for _, link := range brokenLinks(repo, page, read(t, page)) {
				t.Errorf("%s: broken link %s", page, link)
			}
		}
	}
}

// TestInstalledManual checks that the release files have each page, picture and sample configuration that the manual links to.
func TestInstalledManual(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("../../../packaging/copy-manual", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	installed, notSource := os.DirFS(dir), regexp.MustCompile(`\.(md|png|svg|ya?ml|json|service)[#)]`)
	err := fs.WalkDir(installed, ".", func(page string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(page) != ".md" {
			return err
		}
		for _, link := range brokenLinks(installed, page, read(t, page)) {
			if notSource.MatchString(link) {
				t.Errorf("%s: packaging/copy-manual leaves out the target of %s", page, link)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestBrokenLinksAreFound(t *testing.T) {
	const page = "# Top\n[a](#top) [b](../b.md#the--sync-flag) [c](../b.md#again-1) [d](https://example.com/#x) [e](../docs)\n" +
		"[f](#again) [g](b.md) [h](../b.md#comment) [i](../b.md#again-2)\n```\nf[0](x)\n```\n"
	files := fstest.MapFS{
		"docs/a.md": {Data: []byte(page)},
		"b.md":      {Data: []byte("# The `-sync` flag\n## Again\n```sh\n# comment\n```\n## Again\n")},
	}
	want := []string{"(#again)", "(b.md)", "(../b.md#comment)", "(../b.md#again-2)"}
	if got := brokenLinks(files, "docs/a.md", page); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// brokenLinks returns the links in the text of page whose file or anchor does not exist.
func brokenLinks(files fs.FS, page, text string) (broken []string) {
	for _, link := range localLink.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
		target := page
		if link[1] != "" {
			target = path.Join(path.Dir(page), link[1])
		}
		if !exists(files, target, link[2]) {
			broken = append(broken, strings.TrimPrefix(link[0], "]"))
		}
	}
	return broken
}

func exists(files fs.FS, name, anchor string) bool {
	if anchor == "" {
		_, err := fs.Stat(files, name)
		return err == nil
	}
	text, err := fs.ReadFile(files, name)
	return err == nil && anchors(string(text))[anchor]
}

// anchors returns the anchors that GitHub generates for the headings of a page.
func anchors(text string) map[string]bool {
	all := make(map[string]bool)
	for _, h := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
		anchor := slug(h[1])
		for n := 1; all[anchor]; n++ {
			anchor = fmt.Sprintf("%s-%d", slug(h[1]), n)
		}
		all[anchor] = true
	}
	return all
}

// slug returns the anchor of a page's first heading with this title.
func slug(title string) string {
	return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// TestArchitectureNames checks that every Type.method exists that docs/architecture.md names from its request paths on, or that a
// package comment names under a heading "Call path: …".
func TestArchitectureNames(t *testing.T) {
	methods := map[string]bool{"Type.method": true, "mu.Unlock": true}
	declaration := regexp.MustCompile(`(?m)^func \((?:\w+ )?\*?(\w+)\) (\w+)`)
	named := make(map[string][]string)
	for name, source := range goFiles(t) {
		if path.Base(name) == "doc.go" {
			named[name] = callPathNames(source)
		}
		if within(name, "storage", "protocol", "replication") && !strings.HasSuffix(name, "_test.go") {
			for _, m := range declaration.FindAllStringSubmatch(source, -1) {
				methods[m[1]+"."+m[2]] = true
			}
		}
	}
	named["docs/architecture.md"] = requestPathNames(read(t, "docs/architecture.md"))
	for _, file := range []string{"docs/architecture.md", "storage/doc.go", "storage/queue/doc.go", "protocol/memcache/doc.go",
		"replication/doc.go", "replication/cluster/doc.go"} {
		if len(named[file]) == 0 {
			t.Errorf("found no methods in %s; has their heading changed?", file)
		}
	}
	for file, names := range named {
		for _, name := range names {
			if !methods[name] {
				t.Errorf("%s names %s, which does not exist", file, name)
			}
		}
	}
}

// requestPathNames returns each `Type.method` after the heading "Request paths".
func requestPathNames(page string) (names []string) {
	_, paths, _ := strings.Cut(page, "## Request paths")
	for _, m := range regexp.MustCompile("`(\\w+\\.\\w+)`").FindAllStringSubmatch(paths, -1) {
		names = append(names, m[1])
	}
	return names
}

// callPathNames returns each Type.method in the "Call path" sections of a package comment.
func callPathNames(source string) (names []string) {
	dotted := regexp.MustCompile(`\b[A-Za-z]\w*\.\w+`)
	for section := range strings.SplitSeq(source, "\n// # ") {
		if !strings.HasPrefix(section, "Call path: ") {
			continue
		}
		for _, name := range dotted.FindAllString(section, -1) {
			if ext := path.Ext(name); ext != ".go" && ext != ".md" {
				names = append(names, name)
			}
		}
	}
	return names
}

// TestOperationsNamesMessages checks that the messages in the first column of docs/troubleshooting.md occur in the source.
func TestOperationsNamesMessages(t *testing.T) {
	var source strings.Builder
	source.WriteString("flag provided but not defined, flag needs an argument, invalid value, permission denied") // Go's own
	source.WriteString("Client sent an HTTP request to an HTTPS server")                                          // net/http's
	for name, text := range goFiles(t) {
		if !strings.HasSuffix(name, "_test.go") && !within(name, testSupport...) {
			source.WriteString(text)
		}
	}
	said := regexp.MustCompile(`"\s*\+\s*"`).ReplaceAllString(source.String(), "")

	parts := messageParts(read(t, "docs/troubleshooting.md"))
	if len(parts) == 0 {
		t.Error("found no messages; has the layout of the tables changed?")
	}
	for _, part := range parts {
		if !strings.Contains(said, part) {
			t.Errorf("the program never says %q", part)
		}
	}
}

// messageParts returns the messages that the first column of a page's tables quotes, split at their placeholders.
func messageParts(page string) (parts []string) {
	quoted, variable := regexp.MustCompile("`[^`]+`"), regexp.MustCompile(`…|\b(X|DIR|FILE:LINE|FILE|QSERVER_X|CLIENT_ERROR|SERVER_ERROR)\b`)
	for line := range strings.Lines(page) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cell, _, _ := strings.Cut(line, " | ")
		for _, message := range quoted.FindAllString(cell, -1) {
			for _, part := range variable.Split(strings.Trim(message, "`"), -1) {
				if part = strings.TrimSpace(part); part != "" {
					parts = append(parts, part)
				}
			}
		}
	}
	return parts
}

func TestNamesAndMessagesAreFound(t *testing.T) {
	for _, tt := range []struct {
		find func(string) []string
		text string
		want []string
	}{
		{requestPathNames, "`a.b`\n## Request paths\n`c.d`, e.f, `g`\n## Next\n(`H.i`)", []string{"c.d", "H.i"}},
		{callPathNames, "// a.b\n// # Call path: ack\n// c.d (e.go, f.md) calls G.h.\n// # Next\n// i.j", []string{"c.d", "G.h"}},
		{messageParts, "`a`\n| `b … c`, `d` | `e` |\n| `SERVER_ERROR f g` | h |\n", []string{"b", "c", "d", "f g"}},
	} {
		if got := tt.find(tt.text); !slices.Equal(got, tt.want) {
			t.Errorf("found %q in %q, want %q", got, tt.text, tt.want)
		}
	}
}
