package manual

import (
	"cmp"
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
	entries         []string // the flags, metrics and messages that its tables explain, from their first column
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

// descriptions returns, for each file, the list items and table rows of the contents page that link to it.
// Table rows are also under "FILE#ANCHOR", where the anchor of a page's introduction is empty.
func descriptions(files fs.FS) map[string][]string {
	found := make(map[string][]string)
	contents := readPage(files, contentsPage)
	for _, link := range findAll[*ast.Link](contents.tree) {
		name, fragment := linkTarget(contentsPage, string(link.Destination))
		description := link.Parent()
		if description.Kind() == table.KindTableCell {
			description = description.Parent().FirstChild()
			target := name + cmp.Or(fragment, "#")
			found[target] = append(found[target], contents.text(description))
		}
		found[name] = append(found[name], contents.text(description))
	}
	return found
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
			for _, code := range findAll[*ast.CodeSpan](node.FirstChild()) {
				current.entries = append(current.entries, withoutOperand(p.text(code)))
			}
		}
	}
	return append(sections, current)
}

// withoutOperand turns "-sync MODE" into "-sync", and leaves anything but a flag as it is.
func withoutOperand(entry string) string {
	if strings.HasPrefix(entry, "-") {
		entry, _, _ = strings.Cut(entry, " ")
	}
	return entry
}
