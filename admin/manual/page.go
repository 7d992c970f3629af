package manual

import (
	"bufio"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"unicode"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/renderer/html"
	"github.com/yuin/goldmark/text"
)

// page is a parsed Markdown file.
type page struct {
	name    string
	source  []byte
	tree    ast.Node
	anchors map[*ast.Heading]string
}

func newMarkdown() goldmark.Markdown {
	// The content policy forbids style attributes. Raw HTML is trusted, because the pages are embedded.
	tables := extension.NewTable(extension.WithTableCellAlignMethod(extension.TableCellAlignAttribute))
	return goldmark.New(goldmark.WithExtensions(tables), goldmark.WithRendererOptions(html.WithUnsafe()))
}

// readPage parses a Markdown file. The page of a directory lists its files.
func readPage(files fs.FS, name string) *page {
	source, err := fs.ReadFile(files, name)
	if err != nil {
		source = listing(files, name)
	}
	tree := newMarkdown().Parser().Parse(text.NewReader(source))
	p := &page{name: name, source: source, tree: tree, anchors: make(map[*ast.Heading]string)}

	taken := make(map[string]bool)
	for _, heading := range findAll[*ast.Heading](tree) {
		first := anchorOf(p.text(heading))
		anchor := first
		for n := 1; taken[anchor]; n++ {
			anchor = fmt.Sprintf("%s-%d", first, n)
		}
		p.anchors[heading], taken[anchor] = anchor, true
	}
	return p
}

// listing returns Markdown with a link to each file of a directory.
func listing(files fs.FS, directory string) []byte {
	source := fmt.Appendf(nil, "# %s\n\n", titleOf(files, directory))
	entries, _ := fs.ReadDir(files, directory) // embedded files are always readable
	for _, entry := range entries {
		title := titleOf(files, path.Join(directory, entry.Name()))
		source = fmt.Appendf(source, "- [%s](%s/%s)\n", title, path.Base(directory), entry.Name())
	}
	return source
}

// titleOf returns the heading in the first line of a Markdown file, or the name of anything else.
func titleOf(files fs.FS, name string) string {
	base := path.Base(name)
	if path.Ext(name) == "" {
		return strings.ToUpper(base[:1]) + base[1:]
	}

	file, err := files.Open(name)
	if err != nil {
		return base
	}
	defer file.Close()

	line, _ := bufio.NewReaderSize(file, 128).ReadString('\n')
	if title, ok := strings.CutPrefix(line, "# "); ok && path.Ext(name) == ".md" {
		return strings.TrimSpace(strings.ReplaceAll(title, "`", ""))
	}
	return base
}

// anchorOf returns the anchor that GitHub gives to the first heading with this text.
func anchorOf(heading string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-', r == '_', isWordRune(r):
			return unicode.ToLower(r)
		}
		return -1
	}, heading)
}

// text returns the text of a node without its markup.
func (p *page) text(node ast.Node) string {
	var plain strings.Builder
	for _, node := range findAll[ast.Node](node) {
		switch node := node.(type) {
		case *ast.Text:
			plain.Write(node.Value(p.source))
			if node.SoftLineBreak() || node.HardLineBreak() {
				plain.WriteByte(' ')
			}
		case *ast.AutoLink:
			plain.Write(node.Label(p.source))
		case *ast.CodeBlock, *ast.FencedCodeBlock:
			plain.Write(node.Lines().Value(p.source))
		}
	}
	return plain.String()
}

// findAll returns the nodes of type T in a tree, in the order of the text.
func findAll[T ast.Node](tree ast.Node) (found []T) {
	ast.Walk(tree, func(node ast.Node, entering bool) (ast.WalkStatus, error) {
		if match, ok := node.(T); ok && entering {
			found = append(found, match)
		}
		return ast.WalkContinue, nil
	})
	return found
}
