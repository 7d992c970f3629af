package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/client"
	"qserver/cmd/qserver/remote"
	"qserver/storage/settings"
)

// completionScripts holds the script for each shell. The scripts get their candidates from "qserver completion words",
// which derives them from the declarations of the commands and their flags, so there is no separate list to maintain.
var completionScripts = map[string]string{
	// bash replaces only the part of a word after its last : or =.
	"bash": `_qserver() {
	local line=${COMP_LINE:0:COMP_POINT} IFS=$'\n'
	local word=${line##* }
	local head=${word%"${word##*[:=]}"}
	COMPREPLY=($(qserver completion words "$line" 2>/dev/null))
	COMPREPLY=("${COMPREPLY[@]#"$head"}")
}
complete -o default -F _qserver qserver
`,
	"zsh": `#compdef qserver
_qserver() {
	local -a found
	found=(${(f)"$(qserver completion words "${(j: :)words[1,CURRENT]}" 2>/dev/null)"})
	if (( $#found )); then compadd -a found; else _files; fi
}
if [[ $funcstack[1] = _qserver ]]; then _qserver; else compdef _qserver qserver; fi
`,
	"fish": `function __qserver
	qserver completion words (commandline -cp | string collect) 2>/dev/null
	or __fish_complete_path (commandline -ct)
end
complete -c qserver -f -a '(__qserver)'
`,
}

func completionCommand() cli.Command {
	return cli.Command{
		Name:  "completion",
		Usage: "bash|zsh|fish",
		Short: "print shell completion",
		Help: `Prints a script that completes commands, flags and a running server's queue names. To install it:

  bash:  echo 'source <(qserver completion bash)' >>~/.bashrc
  zsh:   echo 'source <(qserver completion zsh)' >>~/.zshrc      after compinit
  fish:  qserver completion fish >~/.config/fish/completions/qserver.fish

qserver completion words LINE prints the completions for a partial command line, one per line.
`,
		Run: completion,
	}
}

// completion implements qserver completion SHELL, which prints a script, and qserver completion words LINE, with which
// that script asks for the completions of a partial command line.
func completion(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	if len(args) == 2 && args[0] == "words" { // LINE may contain flags, so it must bypass the flag parser
		return printCompletions(ctx, args[1], environ, stdout)
	}

	operands, err := cli.Parse(cli.NewFlags("completion"), args, "SHELL")
	if err != nil {
		return err
	}

	shell := operands[0]
	script, ok := completionScripts[shell]
	if !ok {
		return cli.UsageError("completion: unknown shell %q: use bash, zsh or fish (qserver completion -help)", shell)
	}

	_, err = io.WriteString(stdout, script)
	return err
}

// printCompletions prints the completions of a partial command line, and fails if there are none.
func printCompletions(ctx context.Context, line string, environ []string, stdout io.Writer) error {
	found := candidates(ctx, line, environ)
	if len(found) == 0 {
		return cli.WithCode(cli.ExitNotDone, errors.New("no completions found"))
	}

	_, err := fmt.Fprintln(stdout, strings.Join(found, "\n"))
	return err
}

// candidates returns the completions of the last word of a partial command line. It returns none where a file name or
// free text is expected.
func candidates(ctx context.Context, line string, environ []string) []string {
	words := strings.Fields(line)
	if strings.HasSuffix(line, " ") {
		words = append(words, "") // the user is about to start a new word
	}
	if len(words) < 2 {
		return nil // only the program's name so far
	}

	last := len(words) - 1
	before := words[1:last]
	word := words[last]

	choices := choicesFor(ctx, before, word, environ)
	return slices.DeleteFunc(choices, func(choice string) bool { return !strings.HasPrefix(choice, word) })
}

// choicesFor returns the shell completions for word, the argument that the user is typing: server flags, command names
// or a command's arguments. before holds the arguments that precede it. The caller filters the result by prefix.
func choicesFor(ctx context.Context, before []string, word string, environ []string) []string {
	switch {
	case len(before) == 0 && strings.HasPrefix(word, "-"):
		return flagNames(serverFlags())
	case len(before) == 0:
		return append(commandNames(), "help")
	case before[0] == "help":
		return helpArguments()
	}

	command, ok := findCommand(before[0])
	if !ok {
		return nil
	}
	return argumentCandidates(ctx, command, before[1:], word, environ)
}

// argumentCandidates returns the completions for word, an argument of a subcommand. before holds the arguments between
// the command's name and word. The caller filters the result by prefix.
//
// The placeholder at the position of word, in the command's usage or of a flag, determines the candidates. For example,
// QUEUE completes to the server's queue names, and "bash|zsh|fish" to those three words.
func argumentCandidates(
	ctx context.Context, command cli.Command, before []string, word string, environ []string,
) []string {
	flags := command.Flags().Declared()
	if strings.HasPrefix(word, "-") {
		return flagNames(flags)
	}

	flagPlaceholders := make(map[string]string)
	for _, option := range flags {
		flagPlaceholders["-"+option.Name] = option.Placeholder
		flagPlaceholders["--"+option.Name] = option.Placeholder
	}

	args := append(slices.Clone(before), word)
	placeholder := lastPlaceholder(args, operandPlaceholders(command.Usage), flagPlaceholders)

	switch {
	case placeholder == "QUEUE", placeholder == "TO", placeholder == "FILTER":
		return queueCandidates(ctx, before, word, environ)
	case placeholder == "SERVER":
		return remote.ServerNames()
	case strings.HasPrefix(placeholder, "NAME=VALUE"):
		return settingCandidates()
	}

	// The lower-case parts of a placeholder, as in "NUMBER|ordered|none", are the choices themselves.
	isName := func(part string) bool { return part == "" || strings.ToLower(part) != part }
	return slices.DeleteFunc(strings.Split(placeholder, "|"), isName)
}

// flagNames returns the name of each flag, with its dash.
func flagNames(flags []cli.Flag) (names []string) {
	for _, option := range flags {
		names = append(names, "-"+option.Name)
	}
	return names
}

// queueCandidates gets queue names from the server that the command would use, which may be the one in this machine's
// configuration file.
func queueCandidates(ctx context.Context, before []string, word string, environ []string) []string {
	environ, err := withLocalServer(before, environ, systemConfigFile)
	if err != nil {
		return nil
	}
	return client.QueueNames(ctx, before, environ, word)
}

// settingCandidates returns "NAME=" for each queue setting.
func settingCandidates() []string {
	names := settings.Names()
	for i := range names {
		names[i] += "="
	}
	return names
}

// lastPlaceholder returns the usage placeholder that the last argument fills, or "" if there is none. For the usage
// "QUEUE TO", the arguments "mail -yes slow" give TO.
//
// operandPlaceholders is in order, and one that ends in … repeats. flagPlaceholders maps a flag to the placeholder of
// its value.
func lastPlaceholder(args, operandPlaceholders []string, flagPlaceholders map[string]string) string {
	var placeholder, previous string
	for _, arg := range args {
		isFlagValue := flagPlaceholders[previous] != ""
		switch {
		case isFlagValue && previous == "-server":
			placeholder = "SERVER" // the usage says NAME, which is too general to complete
		case isFlagValue:
			placeholder = flagPlaceholders[previous]
		case strings.HasPrefix(arg, "-"): // a flag uses up no operand
		case len(operandPlaceholders) > 0:
			placeholder = operandPlaceholders[0]
			if !strings.HasSuffix(placeholder, "…") {
				operandPlaceholders = operandPlaceholders[1:]
			}
		default:
			placeholder = ""
		}
		previous = arg
	}
	return placeholder
}

// operandPlaceholders returns the placeholders of a command's arguments, without flags. For example, the usage
// "[flags] QUEUE [ID]" gives QUEUE and ID.
func operandPlaceholders(usage string) []string {
	withoutBrackets := strings.NewReplacer("[", "", "]", "").Replace(usage)
	words := strings.Fields(withoutBrackets)

	isFlag := func(word string) bool { return word == "flags" || strings.HasPrefix(word, "-") }
	return slices.DeleteFunc(words, isFlag)
}
