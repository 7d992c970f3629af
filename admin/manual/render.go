package manual

import (
	"html/template"
	"io/fs"
	"strings"

	"github.com/yuin/goldmark/ast"
	table "github.com/yuin/goldmark/extension/ast"
)

// render returns the page as HTML whose links begin with root. It changes the tree, so call it only once.
func (p *page) render(files fs.FS, root string) template.HTML {
	for heading, anchor := range p.anchors {
		heading.SetAttributeString("id", []byte(anchor))
	}
	for _, t := range findAll[*table.Table](p.tree) {
		p.labelCells(t)
	}
	for _, link := range findAll[*ast.Link](p.tree) {
		p.rewriteLink(files, root, link)
	}
	for _, image := range findAll[*ast.Image](p.tree) {
		p.rewriteImage(root, image)
	}
	for _, code := range findAll[*ast.CodeSpan](p.tree) {
		// A browser would break the line after a flag's leading hyphen. Longer code must wrap to fit a phone.
		if text := p.text(code); strings.HasPrefix(text, "-") && len(text) <= 30 {
			code.SetAttributeString("class", []byte("unbroken"))
		}
	}

	var body strings.Builder
	newMarkdown().Renderer().Render(&body, p.source, p.tree) // a Builder cannot fail
	return template.HTML(body.String())
}

// labelCells gives each cell the heading of its column, which a phone shows when it stacks the cells of a row.
func (p *page) labelCells(t *table.Table) {
	headings := findAll[*table.TableCell](t.FirstChild())
	for _, row := range findAll[*table.TableRow](t) {
		for column, cell := range findAll[*table.TableCell](row) { // the parser drops cells beyond the headings
			cell.SetAttributeString("data-label", []byte(p.text(headings[column])))
		}
	}
}

// rewriteLink points a link at its file's address. A link to source code, which is not embedded, becomes a plain path.
func (p *page) rewriteLink(files fs.FS, root string, link *ast.Link) {
	name, fragment := linkTarget(p.name, string(link.Destination))
	if name == "" {
		return
	}
	if _, err := fs.Stat(files, name); err == nil {
		link.Destination = []byte(root + addressOf(name) + fragment)
		return
	}

	markup := "<code>" + template.HTMLEscapeString(name) + "</code>"
	if label := p.text(link); strings.TrimSuffix(label, "/") != name {
		markup = template.HTMLEscapeString(label) + " (" + markup + ")"
	}
	plain := ast.NewString([]byte(markup))
	plain.SetCode(true) // written without escaping
	replace(link, plain)
}

// rewriteImage points an image at its file's address, and links to it, because a phone shows it too small to read.
func (p *page) rewriteImage(root string, image *ast.Image) {
	name, _ := linkTarget(p.name, string(image.Destination))
	image.Destination = []byte(root + addressOf(name))

	link := ast.NewLink()
	link.Destination = image.Destination
	link.Title = []byte("Open in full size")
	replace(image, link)
	link.AppendChild(link, image)
}

func replace(old, with ast.Node) { old.Parent().ReplaceChild(old.Parent(), old, with) }
