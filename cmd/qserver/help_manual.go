package main

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"qserver"
	"qserver/admin/manual"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
)

// writeTopic prints a page or a section of the manual.
func writeTopic(w io.Writer, topic string) error {
	text, err := manual.Read(qserver.Manual(), topic)
	if errors.Is(err, manual.ErrNoPage) {
		return unknownTopic(topic)
	}
	if err != nil {
		return cli.WithCode(cli.ExitUsage, err)
	}

	_, err = w.Write(text)
	return err
}

// writeTopics prints the text of qserver help topics.
func writeTopics(w io.Writer) error {
	var text strings.Builder
	text.WriteString("Run qserver help TOPIC to print one of these pages. README.md is the table of contents.\n\n")
	for _, topic := range manual.Topics(qserver.Manual()) {
		fmt.Fprintf(&text, "  %-24s  %s\n", topic.Name, topic.Title)
	}

	_, err := io.WriteString(w, text.String())
	return err
}

// helpArguments returns what may follow qserver help.
func helpArguments() []string {
	names := append(commandNames(), "servers", "topics")
	for _, topic := range manual.Topics(qserver.Manual()) {
		names = append(names, topic.Name)
	}
	return names
}

// unknownTopic returns a usage error that suggests the commands and pages whose names resemble topic.
// If there are none, or topic has several words, it suggests the results of a search.
func unknownTopic(topic string) error {
	word, _ := manual.SplitTopic(topic)
	names := helpArguments()

	var stems []string
	for _, name := range names {
		stems = append(stems, strings.TrimSuffix(name, ".md"))
	}
	nearest := config.Nearest(word, stems)

	var similar []string
	for i, stem := range stems {
		if stem == nearest {
			similar = append(similar, names[i])
		}
	}
	if len(similar) == 0 || strings.Contains(topic, " ") {
		similar = manual.Suggest(qserver.Manual(), topic)
	}

	const maxSuggestions = 3
	suggestion := ""
	if len(similar) > 0 {
		suggestion = "; try " + strings.Join(similar[:min(len(similar), maxSuggestions)], " or ")
	}
	return cli.UsageError("unknown command or topic %q%s (qserver -help and qserver help topics list them)",
		topic, suggestion)
}

// pagePointer returns the end of a command's help if the manual has a page of the same name, and otherwise "".
func pagePointer(command string) string {
	page := command + ".md"
	if !slices.Contains(helpArguments(), page) {
		return ""
	}
	return "\nTo read more in the manual, run: qserver help " + page + "\n"
}

var manualHint = regexp.MustCompile(`(?:^|[ (])((?:"[\w ]+" in )?docs/[\w/-]+\.md(?:#[\w-]+)?)`)

// explainHints prints the command that opens each part of the manual to which message refers.
func explainHints(w io.Writer, message string) {
	for _, match := range manualHint.FindAllStringSubmatch(message, -1) {
		topic := match[1]
		if _, err := manual.Read(qserver.Manual(), topic); err == nil { // otherwise, it is one of the user's files
			fmt.Fprintf(w, "To read it, run: qserver help '%s'\n", topic)
		}
	}
}
