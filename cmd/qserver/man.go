package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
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
	var b manWriter
	fmt.Fprintf(&b, ".TH QSERVER 1 \"\" \"qserver %s\"\n", server.Version())
	b.WriteString(".SH NAME\nqserver \\- durable message queue for memcached clients\n.SH SYNOPSIS\n")
	b.verbatim("qserver [flags]\nqserver COMMAND [arguments]")
	b.macro("SH", "DESCRIPTION")
	description, _, _ := strings.Cut(helpHead, "\n\n")
	b.paragraphs(description + "\n" + helpFoot)

	b.serverFlags()
	for _, g := range commandGroups() {
		b.commandGroup(g)
	}

	b.macro("SH", "SAVED SERVERS")
	b.verbatim(serversHelp)
	b.macro("SH", "FILES")
	b.item(systemConfigFile, "configuration of qserver.service")
	b.item("/var/lib/qserver", "its data directory, which is kept when the package is removed")
	b.item(manualDir+"/docs/README.md", "the manual's table of contents")
	b.item(manualDir+"/scripts/monitoring", "Prometheus alert rules and a Grafana dashboard")
	b.macro("SH", "EXAMPLES")
	b.verbatim(helpExample)
	return b.String()
}

// manWriter builds a manual page in roff format.
type manWriter struct{ strings.Builder }

// serverFlags writes the section on the server's flags, with a subsection for each group.
func (b *manWriter) serverFlags() {
	b.macro("SH", "SERVER FLAGS")
	group := ""
	for _, f := range config.Flags() {
		if f.Group != group {
			group = f.Group
			b.macro("SS", group)
		}
		text := f.Help
		if f.Default != "" {
			text += " (default " + f.Default + ")"
		}
		b.item("-"+f.Name+" "+f.Unit, text)
	}
}

// commandGroup writes a section with the help of each command in g.
func (b *manWriter) commandGroup(g commandGroup) {
	b.macro("SH", strings.ToUpper(g.heading))
	for _, c := range g.commands {
		b.macro("SS", strings.TrimSpace("qserver "+c.Name+" "+c.Usage))
		b.verbatim(c.Help)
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
	fmt.Fprintf(b, ".nf\n%s\n.fi\n", escapeRoff(strings.Trim(text, "\n")))
}

// paragraphs writes running text, in which a blank line begins a paragraph.
func (b *manWriter) paragraphs(text string) {
	b.WriteString(strings.ReplaceAll(escapeRoff(strings.TrimSpace(text)), "\n\n", "\n.PP\n") + "\n")
}

// escapeRoff escapes text, so that it is printed as written and can be pasted into a shell.
func escapeRoff(text string) string {
	var b strings.Builder
	for _, r := range strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, `"`, `\(dq`, "~", `\(ti`, "^", `\(ha`).Replace(text) {
		switch {
		case r > '~':
			fmt.Fprintf(&b, `\[u%04X]`, r)
		case r == '.' && (b.Len() == 0 || strings.HasSuffix(b.String(), "\n")):
			b.WriteString(`\&.`)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}
