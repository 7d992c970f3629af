package manual

import (
	"io/fs"
	"path"
	"strings"

	"github.com/yuin/goldmark/ast"
	table "github.com/yuin/goldmark/extension/ast"
)

// section is the text from one heading to the next.
type section struct {
	file, title     string // of its page
	heading, anchor string
	passages        []string // paragraphs, table rows and code blocks
	entries         []string // the first cell of each row: the flag, metric or message that it explains
}

// allSections returns the sections of every page.
func allSections(files fs.FS) (sections []section) {
	fs.WalkDir(files, ".", func(name string, _ fs.DirEntry, err error) error {
		if path.Ext(name) == ".md" {
			sections = append(sections, readPage(files, name).sections(titleOf(files, name))...)
		}
		return err
	})
	return sections
}

func (p *page) sections(title string) (sections []section) {
	current := section{file: p.name, title: title, heading: title}
	for _, node := range findAll[ast.Node](p.tree) {
		switch node := node.(type) {
		case *ast.Heading:
			if node.Level > 1 {
				sections = append(sections, current)
				current = section{file: p.name, title: title, heading: p.text(node), anchor: p.anchors[node]}
			}
		case *ast.Paragraph, *ast.TextBlock, *ast.CodeBlock, *ast.FencedCodeBlock:
			current.passages = append(current.passages, p.text(node))
		case *table.TableRow:
			var cells []string
			for _, cell := range findAll[*table.TableCell](node) {
				if text := p.text(cell); text != "" {
					cells = append(cells, text)
				}
			}
			current.passages = append(current.passages, strings.Join(cells, " · "))
			current.entries = append(current.entries, p.text(node.FirstChild()))
		}
	}
	return append(sections, current)
}
