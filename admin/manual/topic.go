package manual

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/yuin/goldmark/ast"
)

// ErrNoPage means that a topic names no page of the manual.
var ErrNoPage = errors.New("no such page")

// Topic is a page that Read accepts by its name, such as "backup.md".
type Topic struct{ Name, Title string }

// Topics lists the pages in docs and those of the client packages.
func Topics(files fs.FS) (topics []Topic) {
	for _, pattern := range []string{"docs/*.md", "clients/*/*.md", "docs/*/*.md"} {
		names, _ := fs.Glob(files, pattern) // the patterns are valid
		for _, name := range names {
			topics = append(topics, Topic{Name: strings.TrimPrefix(name, "docs/"), Title: titleOf(files, name)})
		}
	}
	return topics
}

// Suggest searches for text, and returns the best sections first, as topics that Read accepts.
func Suggest(files fs.FS, text string) (topics []string) {
	results, _ := search(files, text)
	for _, r := range results {
		topics = append(topics, r.topic)
	}
	return topics
}

// Read returns the text of a page, of one section with its subsections, or of an example. It accepts a topic as a hint
// or a link has it, in any case and with any punctuation around it:
//
//	init
//	(docs/init.md#start-over).
//	"Start over" in docs/init.md
func Read(files fs.FS, topic string) ([]byte, error) {
	name, anchor := SplitTopic(topic)
	file := findPage(files, name)
	if file == "" {
		return nil, ErrNoPage
	}

	p := readPage(files, file)
	if anchor == "" {
		return p.source, nil
	}
	return p.sectionSource(anchor)
}

// SplitTopic returns the page of a topic, without "docs/" and ".md", and its anchor. Both are in lower case.
func SplitTopic(topic string) (name, anchor string) {
	const punctuation = " ,;:!?()[]<>'\"`"
	topic = strings.ToLower(topic)

	name, heading, _ := strings.Cut(topic, "#")
	if at := strings.LastIndex(name, " in "); at >= 0 {
		heading, name = name[:at], name[at+len(" in "):]
	}

	name = strings.TrimRight(strings.TrimLeft(name, punctuation), punctuation+"./")
	if _, inDocs, ok := strings.Cut("/"+name, "/docs/"); ok {
		name = inDocs
	}
	name = strings.ReplaceAll(strings.TrimSuffix(name, ".md"), " ", "-")
	return name, anchorOf(strings.TrimSpace(heading))
}

// findPage returns the file for a name from SplitTopic, or "" if there is none. The name may be relative to any of the
// directories from which pages link to each other.
func findPage(files fs.FS, name string) string {
	if name == "" {
		return ""
	}

	byLowerCase := make(map[string]string)
	fs.WalkDir(files, ".", func(file string, _ fs.DirEntry, err error) error {
		byLowerCase[strings.ToLower(file)] = file
		return err
	})

	suffixes := []string{".md", "/readme.md"}
	if extension := path.Ext(name); extension != "" && extension != ".png" {
		suffixes = append(suffixes, "") // an example
	}
	for _, directory := range []string{"docs", ".", "docs/decisions"} {
		for _, suffix := range suffixes {
			if file, ok := byLowerCase[path.Join(directory, name+suffix)]; ok {
				return file
			}
		}
	}
	return ""
}

// sectionSource returns the Markdown from a heading up to the next one of the same or a higher level.
func (p *page) sectionSource(anchor string) ([]byte, error) {
	headings := findAll[*ast.Heading](p.tree)
	var anchors []string
	for _, heading := range headings {
		anchors = append(anchors, p.anchors[heading])
	}

	at := slices.Index(anchors, anchor)
	if at < 0 {
		return nil, fmt.Errorf("%s has no section #%s; its sections are:\n  #%s",
			p.name, anchor, strings.Join(anchors, "\n  #"))
	}

	first := headings[at]
	for _, next := range headings[at+1:] {
		if next.Level <= first.Level {
			return p.source[first.Pos():next.Pos()], nil
		}
	}
	return p.source[first.Pos():], nil
}
