// Package textfile reads text as editors and shells save it. A leading UTF-8 byte order mark (BOM) is dropped, and UTF-16 with a BOM
// is converted to UTF-8. Input without a BOM passes through byte for byte, even if it is not valid UTF-8.
//
// Use [Read] for a file, [NewReader] for a stream, and [Decode] for bytes in memory.
package textfile

import (
	"bufio"
	"bytes"
	"io"
	"regexp"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns the text of r. It does not read from r before its own first Read.
func NewReader(r io.Reader) io.Reader { return &reader{source: r} }

// reader bypasses the decoder unless the input may have a BOM: the decoder waits for three bytes, and returns at most 4 KiB at a time.
type reader struct {
	source  io.Reader
	started bool
}

// Read implements io.Reader. Its first call peeks at one byte, to decide whether the input needs decoding.
func (r *reader) Read(p []byte) (int, error) {
	if !r.started {
		buffered := bufio.NewReader(r.source)
		first, err := buffered.Peek(1)
		if err != nil {
			return 0, err
		}

		r.source = buffered
		r.started = true
		if mayHaveBOM(first) {
			r.source = transform.NewReader(buffered, decoder())
		}
	}

	return r.source.Read(p)
}

// mayHaveBOM reports whether the first byte could begin a byte order mark: EF in UTF-8, and FE or FF in UTF-16.
func mayHaveBOM(start []byte) bool { return len(start) > 0 && start[0] >= 0xEF }

// Decode returns the text of a file's content. The result may share memory with content.
func Decode(content []byte) []byte {
	if !mayHaveBOM(content) { // avoid the copy
		return content
	}

	text, _, _ := transform.Bytes(decoder(), content) // never fails: malformed UTF-16 becomes U+FFFD
	return text
}

// DecodeLines returns the text of a file's content, with each CR that is not part of a CRLF converted to LF. Do not use
// it where a CR can be data, as in a message or a password.
func DecodeLines(content []byte) []byte {
	text := bytes.Clone(Decode(content))
	for i, char := range text {
		isLoneCR := char == '\r' && !bytes.HasPrefix(text[i:], []byte("\r\n"))
		if isLoneCR {
			text[i] = '\n'
		}
	}
	return text
}

// Read returns the text of the named file, as DecodeLines does. The file may have MaxSize bytes.
func Read(path string) ([]byte, error) {
	content, err := ReadBytes(path, MaxSize)
	return DecodeLines(content), err
}

// yaml12 matches a file up to the end of its version directive.
var yaml12 = regexp.MustCompile(`\A((?:[ \t]*(?:#.*|%TAG.*)?\r?\n)*%YAML[ \t]+1\.)2\b`)

// AsYAML11 rewrites the directive %YAML 1.2, which the YAML library refuses. The versions differ in the types of scalars, so the caller
// must read those as text.
func AsYAML11(text []byte) []byte { return yaml12.ReplaceAll(text, []byte("${1}1")) }

// FirstLine returns the first line of text, without its LF or CRLF.
func FirstLine(text []byte) []byte {
	line, _, _ := bytes.Cut(text, []byte("\n"))
	return bytes.TrimSuffix(line, []byte("\r"))
}

// Secret returns the secret that the trimmed content of a secret file stands for. A BOM is not part of it.
func Secret(content []byte) []byte {
	text := Decode(content)
	if bytes.Equal(text, content) {
		return content
	}

	// The caller's trimming cuts a final UTF-16BE newline in half, and the other half decodes as U+FFFD.
	text = bytes.TrimSuffix(text, []byte("\ufffd"))
	text = bytes.TrimSpace(text)
	if len(text) == 0 {
		return content
	}
	return text
}

// decoder returns a transformer that drops a byte order mark and converts from the encoding that it names to UTF-8.
// Input without one passes through unchanged.
func decoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }
