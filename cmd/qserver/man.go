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
	// In roff, .SH and .SS begin a section and a subsection, .PP a paragraph, and .TP a list item. .B is bold, and text
	// between .nf and .fi keeps its line breaks.
	var b strings.Builder
	macro := func(name, argument string) { fmt.Fprintf(&b, ".%s \"%s\"\n", name, escapeRoff(argument)) }
	verbatim := func(text string) { fmt.Fprintf(&b, ".nf\n%s\n.fi\n", escapeRoff(strings.Trim(text, "\n"))) }
	paragraphs := func(text string) {
		b.WriteString(strings.ReplaceAll(escapeRoff(strings.TrimSpace(text)), "\n\n", "\n.PP\n") + "\n")
	}
	item := func(term, text string) {
		b.WriteString(".TP\n")
		macro("B", strings.TrimSpace(term))
		paragraphs(text)
	}

	fmt.Fprintf(&b, ".TH QSERVER 1 \"\" \"qserver %s\"\n", server.Version())
	b.WriteString(".SH NAME\nqserver \\- durable message queue for memcached clients\n.SH SYNOPSIS\n")
	verbatim("qserver [flags]\nqserver COMMAND [arguments]")
	macro("SH", "DESCRIPTION")
	description, _, _ := strings.Cut(helpHead, "\n\n")
	paragraphs(description + "\n" + helpFoot)

	macro("SH", "SERVER FLAGS")
	group := ""
	for _, f := range config.Flags() {
		if f.Group != group {
			group = f.Group
			macro("SS", group)
		}
		text := f.Help
		if f.Default != "" {
			text += " (default " + f.Default + ")"
		}
		item("-"+f.Name+" "+f.Unit, text)
	}

	for _, g := range commandGroups() {
		macro("SH", strings.ToUpper(g.heading))
		for _, c := range g.commands {
			macro("SS", strings.TrimSpace("qserver "+c.Name+" "+c.Usage))
			verbatim(c.Help)
		}
	}

	macro("SH", "SAVED SERVERS")
	verbatim(serversHelp)
	macro("SH", "FILES")
	item(systemConfigFile, "configuration of qserver.service")
	item("/var/lib/qserver", "its data directory, which is kept when the package is removed")
	item(manualDir+"/docs/README.md", "the manual's table of contents")
	item(manualDir+"/scripts/monitoring", "Prometheus alert rules and a Grafana dashboard")
	macro("SH", "EXAMPLES")
	verbatim(helpExample)
	return b.String()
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
