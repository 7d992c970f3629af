package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/server"
)

func manCommand() cli.Command {
	return cli.Command{
		Name:  "man",
		Short: "print the man page",
		Help:  "Prints the man page qserver(1) in roff format. To read it: qserver man | man -l -\n",
		Run: func(_ context.Context, args, _ []string, stdout, _ io.Writer) error {
			if _, err := cli.Parse(cli.NewFlags("man"), args); err != nil {
				return err
			}

			_, err := io.WriteString(stdout, manPage())
			return err
		},
	}
}

// manPage returns the manual page qserver(1) in roff format. It is built from the same texts as the help.
func manPage() string {
	var page manWriter
	fmt.Fprintf(&page, ".TH QSERVER 1 \"\" \"qserver %s\"\n", server.Version())
	page.WriteString(".SH NAME\nqserver \\- durable message queue for memcached clients\n.SH SYNOPSIS\n")
	page.verbatim("qserver [flags]\nqserver COMMAND [arguments]\nqserver help COMMAND|TOPIC|topics")

	page.macro("SH", "DESCRIPTION")
	description, _, _ := strings.Cut(helpHead, "\n\n")
	page.paragraphs(description + "\n" + helpFoot)

	page.macro("SH", "SERVER FLAGS")
	page.flags(serverFlags(), func(group string) { page.macro("SS", group) })
	for _, group := range commandGroups() {
		page.commandGroup(group)
	}

	page.macro("SH", "SAVED SERVERS")
	page.verbatim(serversHelp)

	page.macro("SH", "FILES")
	page.item(systemConfigFile, "configuration of qserver.service")
	page.item("/var/lib/qserver", "its data directory, which is kept when the package is removed")
	page.item(manualDir+"/docs/README.md", "the manual's table of contents")
	page.item(manualDir+"/scripts/monitoring", "Prometheus alert rules and a Grafana dashboard")

	page.macro("SH", "EXAMPLES")
	page.verbatim(helpExample)

	return page.String()
}

// manWriter builds a manual page in roff format.
type manWriter struct{ strings.Builder }

// flags writes a list of flags, and calls writeHeading before each group.
func (b *manWriter) flags(flags []cli.Flag, writeHeading func(group string)) {
	group := ""
	for _, option := range flags {
		if option.Group != group {
			group = option.Group
			writeHeading(group)
		}
		b.item(flagSynopsis(option), flagText(option))
	}
}

// commandGroup writes a section with the help of each command in group.
func (b *manWriter) commandGroup(group commandGroup) {
	b.macro("SH", strings.ToUpper(group.heading))

	for _, command := range group.commands {
		usage := strings.TrimSpace("qserver " + command.Name + " " + command.Usage)
		b.macro("SS", usage)
		b.verbatim(command.Help)
		b.flags(command.Flags().Declared(), func(group string) {
			b.WriteString(".PP\n")
			b.paragraphs(group + ":")
		})
	}
}

// item writes a list item with a bold term.
func (b *manWriter) item(term, text string) {
	b.WriteString(".TP\n")
	b.macro("B", strings.TrimSpace(term))
	b.paragraphs(text)
}

// macro writes a call of a roff macro: SH begins a section, SS a subsection, and B is bold.
func (b *manWriter) macro(name, argument string) {
	fmt.Fprintf(b, ".%s \"%s\"\n", name, escapeRoff(argument))
}

// verbatim writes text that keeps its line breaks.
func (b *manWriter) verbatim(text string) {
	escaped := escapeRoff(strings.Trim(text, "\n"))
	fmt.Fprintf(b, ".nf\n%s\n.fi\n", escaped) // .nf turns the filling of lines off, and .fi on again
}

// paragraphs writes running text, in which a blank line begins a paragraph.
func (b *manWriter) paragraphs(text string) {
	escaped := escapeRoff(strings.TrimSpace(text))
	withParagraphMacros := strings.ReplaceAll(escaped, "\n\n", "\n.PP\n")
	b.WriteString(withParagraphMacros + "\n")
}

// escapeRoff escapes text, so that it is printed as written and can be pasted into a shell.
func escapeRoff(text string) string {
	// roff would interpret these characters, or print typographic variants of them.
	punctuation := strings.NewReplacer(
		`\`, `\e`,
		"-", `\-`,
		"'", `\(aq`,
		"`", `\(ga`,
		`"`, `\(dq`,
		"~", `\(ti`,
		"^", `\(ha`,
	)
	text = punctuation.Replace(text)

	var escaped strings.Builder
	for _, char := range text {
		atLineStart := escaped.Len() == 0 || strings.HasSuffix(escaped.String(), "\n")
		switch {
		case char > '~': // beyond printable ASCII
			fmt.Fprintf(&escaped, `\[u%04X]`, char)
		case char == '.' && atLineStart: // would start a macro
			escaped.WriteString(`\&.`)
		default:
			escaped.WriteRune(char)
		}
	}
	return escaped.String()
}
