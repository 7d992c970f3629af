package manual

import (
	"io/fs"
	"path"
	"strings"
)

const (
	contentsPage  = "docs/README.md"
	outsidePrefix = "docs/repository/" // begins the address of a file that is not in docs
)

// addressOf returns the URL of a file, relative to the dashboard.
func addressOf(name string) string {
	if name == contentsPage || name == "docs" {
		return "docs"
	}
	if !strings.HasPrefix(name, "docs/") {
		name = outsidePrefix + name
	}
	return strings.TrimSuffix(name, ".md")
}

// fileAt returns the file or directory that the path of a URL names, or "" if there is none.
func fileAt(files fs.FS, urlPath string) string {
	name := strings.TrimPrefix(strings.Trim(urlPath, "/"), outsidePrefix)
	for _, candidate := range []string{name + ".md", name + "/README.md", name} {
		if _, err := fs.Stat(files, candidate); err == nil {
			return candidate
		}
	}
	return ""
}

// isPage reports whether name is shown as HTML, as Markdown files and directories are.
func isPage(files fs.FS, name string) bool {
	info, err := fs.Stat(files, name)
	return err == nil && (info.IsDir() || path.Ext(name) == ".md")
}

// linkTarget returns the file that a link in the page from leads to, and its fragment with the "#". The name is empty
// if the link stays in the page or leads to another site.
func linkTarget(from, link string) (name, fragment string) {
	file, _, _ := strings.Cut(link, "#")
	if file == "" || strings.Contains(file, ":") {
		return "", ""
	}
	return path.Join(path.Dir(from), file), link[len(file):]
}
