package manual

import (
	"io/fs"

	"github.com/yuin/goldmark/ast"
)

// chapter is a heading of the contents page, with the pages that it lists.
type chapter struct {
	Title   string
	Open    bool // it lists the current page
	Entries []entry
}

// entry is a link in the sidebar.
type entry struct {
	Title, Address string
	Current        bool
	Sections       []entry // only of the current page
}

// sidebar returns the chapters of the contents page. It leaves out tables, which repeat pages. current may be nil.
func sidebar(files fs.FS, current *page) (chapters []chapter) {
	contents := readPage(files, contentsPage)
	for block := contents.tree.FirstChild(); block != nil; block = block.NextSibling() {
		switch block.(type) {
		case *ast.Heading:
			chapters = append(chapters, chapter{Title: contents.text(block)})
		case *ast.List, *ast.Paragraph:
			for _, link := range findAll[*ast.Link](block) {
				name, fragment := linkTarget(contentsPage, string(link.Destination))
				if isPage(files, name) && fragment == "" {
					chapters[len(chapters)-1].add(files, name, current)
				}
			}
		}
	}
	return chapters
}

func (c *chapter) add(files fs.FS, name string, current *page) {
	e := entry{Title: titleOf(files, name), Address: addressOf(name)}
	if current != nil && current.name == name {
		c.Open, e.Current = true, true
		for _, heading := range findAll[*ast.Heading](current.tree) {
			if heading.Level == 2 {
				section := entry{Title: current.text(heading), Address: "#" + current.anchors[heading]}
				e.Sections = append(e.Sections, section)
			}
		}
	}
	c.Entries = append(c.Entries, e)
}

// nextEntry returns the entry that follows the named page, or nil if the page is the last or is not listed.
func nextEntry(chapters []chapter, name string) *entry {
	follows := name == contentsPage
	for _, c := range chapters {
		for _, e := range c.Entries {
			if follows {
				return &e
			}
			follows = e.Current
		}
	}
	return nil
}
