package cli

import (
	"io"

	"golang.org/x/term"

	"qserver/cmd/qserver/terminal"
)

// Screen is a command's output, with the size and capabilities of its terminal.
type Screen struct {
	io.Writer
	Width, Height int  // in characters; 0 if the output is not a terminal
	Colour        bool // whether the output is a terminal with colours enabled
}

// NewScreen detects whether w is a terminal, and its size. NO_COLOR (https://no-color.org) and TERM=dumb disable
// colours.
func NewScreen(w io.Writer, environ []string) Screen {
	screen := Screen{Writer: w}
	file := terminal.File(w)
	if file == nil {
		return screen // not a terminal
	}

	if width, height, err := term.GetSize(int(file.Fd())); err == nil {
		screen.Width = width
		screen.Height = height
	}

	screen.Colour = Getenv(environ, "NO_COLOR") == "" && Getenv(environ, "TERM") != "dumb"
	return screen
}

// Style holds the parameters of an ANSI escape sequence that styles text. The empty Style leaves text plain.
type Style string

const (
	Bold    Style = "1"
	Faint   Style = "2"
	Red     Style = "31"
	Yellow  Style = "33"
	Reverse Style = "7"
)

// Paint returns text in a style, if the screen has colours.
func (s Screen) Paint(style Style, text string) string {
	if style == "" || text == "" || !s.Colour {
		return text
	}

	const resetStyle = "\x1b[0m"
	return "\x1b[" + string(style) + "m" + text + resetStyle
}
