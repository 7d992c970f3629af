package client

import (
	"flag"
	"fmt"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/internal/value"
)

// typedFlags has flags as they were typed, so that a suggested command can repeat them.
type typedFlags struct{ words []string }

// noteFlags returns a list that parsing fills. It covers the flags that are defined so far and take a value.
func noteFlags(flags *cli.Flags) *typedFlags {
	typed := new(typedFlags)
	flags.VisitAll(func(option *flag.Flag) {
		if _, isSwitch := option.Value.(interface{ IsBoolFlag() bool }); !isSwitch {
			option.Value = notedFlag{Value: option.Value, name: option.Name, typed: typed}
		}
	})
	return typed
}

// notedFlag adds each use of a flag to a list.
type notedFlag struct {
	flag.Value
	name  string
	typed *typedFlags
}

// Set implements flag.Value.
func (f notedFlag) Set(text string) error {
	shown := text
	if f.name == "admin" && strings.ContainsAny(text, "?@") { // it may have a secret
		shown = "URL"
	}

	f.typed.words = append(f.typed.words, "-"+f.name, shown)
	return f.Value.Set(text)
}

// suggestedLine returns an indented line for a POSIX shell, with a command that has two operands.
func suggestedLine(subcommand, first, second string, flags []string) string {
	isAmbiguous := func(operand string) bool { // see commandLine
		return strings.HasPrefix(value.PlainDashes(operand), "-") || strings.Contains(operand, ",")
	}

	words := slices.Concat([]string{first, second}, flags)
	if isAmbiguous(first) || isAmbiguous(second) {
		words = append(words[2:], "--", first, second)
	}

	for i, word := range words {
		words[i] = shell.Quote(word)
	}
	return fmt.Sprintf("  qserver %s %s\n", subcommand, strings.Join(words, " "))
}
