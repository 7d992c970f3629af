package jobinfo

import (
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

const ellipsis = "…"

func (c *call) format() *apitypes.Job {
	job := &apitypes.Job{Framework: c.framework, Arguments: make([]apitypes.Argument, 0, min(len(c.arguments), maxArguments)), Encrypted: c.encrypted,
		Private: c.private, Truncated: c.incomplete}
	size := 0
	show := func(n *node, limit int) string {
		if n.kind == literal && !n.partial && len(n.text) <= limit && plainPrefix(n.text) == len(n.text) {
			size += len(n.text)
			return strings.Clone(n.text)
		}
		l := line{limit: limit}
		l.Grow(64)
		l.value(n)
		job.Truncated = job.Truncated || l.full
		size += l.Len()
		return l.String()
	}
	job.Class = show(&node{text: c.class}, maxName)
	job.ID = show(&node{text: c.id}, maxName)
	for i, f := range c.arguments {
		if i == maxArguments || size >= maxOutput {
			job.Truncated = true
			break
		}
		job.Arguments = append(job.Arguments, apitypes.Argument{Name: show(&node{text: f.name}, maxName), Value: show(f.value, maxValue)})
	}
	return job
}

// line formats a value as one line of printable text. It ends with an ellipsis after limit bytes, which also bounds the work
// for shared references.
type line struct {
	strings.Builder
	limit   int
	full    bool
	parents []*node
}

func (l *line) value(n *node) {
	switch n.kind {
	case literal:
		l.write(n.text, "")
		l.end(n, "")
	case quoted:
		l.write(`"`, "")
		l.write(n.text, `"\`)
		l.end(n, `"`)
	case list:
		l.container(n, "[", "]")
	case instance:
		l.write(n.text, "")
		l.container(n, "(", ")")
	case object:
		if n.text != "" {
			l.write(n.text, "")
			l.write(" ", "")
		}
		l.container(n, "{", "}")
	}
}

func (l *line) container(n *node, opening, closing string) {
	l.write(opening, "")
	if slices.Contains(l.parents, n) {
		l.write(ellipsis+closing, "")
		return
	}
	l.parents = append(l.parents, n)
	for i, f := range n.fields {
		if l.full {
			break
		}
		if i > 0 {
			l.write(", ", "")
		}
		if n.kind == object {
			l.write(f.name, "")
			l.write(": ", "")
		}
		l.value(f.value)
	}
	l.parents = l.parents[:len(l.parents)-1]
	l.end(n, closing)
}

// end closes a value, or ends the line if the rest of the value is missing.
func (l *line) end(n *node, closing string) {
	if n.partial {
		l.stop()
	}
	l.write(closing, "")
}

func (l *line) stop() {
	if !l.full {
		l.full = true
		l.WriteString(ellipsis)
	}
}

// write escapes invalid UTF-8, invisible characters and those in special.
func (l *line) write(text, special string) {
	for text != "" && !l.full {
		if n := plainPrefix(text[:min(len(text), l.limit-l.Len())]); n > 0 {
			l.WriteString(text[:n])
			text = text[n:]
			continue
		}
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]
		if !utf8.ValidString(char) || !unicode.IsGraphic(r) && !unicode.Is(unicode.Join_Control, r) || strings.ContainsRune(special, r) {
			char = strconv.Quote(char)
			char = char[1 : len(char)-1]
		}
		if l.Len()+len(char) > l.limit {
			l.stop()
			return
		}
		l.WriteString(char)
	}
}

// plainPrefix returns how many bytes at the start of text never need an escape.
func plainPrefix(text string) (n int) {
	for n < len(text) && text[n] >= ' ' && text[n] <= '~' && text[n] != '"' && text[n] != '\\' {
		n++
	}
	return n
}
