package jobcommand

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// Parts of a shell's syntax. They err toward finding a command, because a missed read loses jobs.
const (
	commandStart = `(?:^|[;&|(){` + "`" + `]|(?:\s-\w*c|\beval)\s+['"]?)`
	keyword      = `(?:while|until|if|elif|then|else|do|!|time|command|builtin)`
	assignment   = `\w+=(?:'[^']*'|"[^"]*"|\\.|\S)*`
)

var (
	readCommand = regexp.MustCompile(
		`(?m)` + commandStart + `\s*(?:(?:` + keyword + `|` + assignment + `)\s+)*\\?read(?:$|[\s;&<'"])`)

	// A # with a quote after it may be inside a string, unless it starts the line.
	shellComment = regexp.MustCompile(`(?m)^\s*#.*$|[ \t]#[^'"\n]*$`)

	commandSeparator = regexp.MustCompile(`[;&|()\n]|\bexec\s`)
)

// UsesShellRead reports whether command runs shell code that calls read, which fails on a line without a line end. It
// looks at the text of sh -c, and at the scripts that command or that text starts, but not at those that they start.
func UsesShellRead(command []string) bool {
	command = withoutLaunchers(command)
	if len(command) == 0 {
		return false
	}

	program := programName(command[0])
	if !slices.Contains(shells, program) {
		if _, isInterpreter := interpreters[program]; isInterpreter {
			return false // a version manager's wrapper is a shell script, but leaves the input alone
		}
		path, _ := exec.LookPath(command[0])
		text := readScript(path)
		return hasShellShebang(text) && callsRead(text)
	}

	operand, isCode := shellSyntax.findScript(command[1:])
	if !isCode {
		return callsRead(readScript(operand))
	}
	return callsRead(operand) || slices.ContainsFunc(commandSeparator.Split(operand, -1), startsScriptWithRead)
}

// startsScriptWithRead is UsesShellRead for one command of a shell's code, such as "LANG=C ./job --live".
func startsScriptWithRead(code string) bool {
	words := strings.Fields(strings.NewReplacer(`"`, "", "'", "").Replace(code))
	for len(words) > 0 && strings.Contains(words[0], "=") {
		words = words[1:]
	}

	if len(words) > 1 && (words[0] == "." || words[0] == "source") {
		return callsRead(readScript(words[1]))
	}
	return UsesShellRead(words)
}

// callsRead reports whether a shell's code has the word read in the place of a command.
func callsRead(code string) bool {
	code = shellComment.ReplaceAllString(code, "")
	return readCommand.MatchString(strings.ReplaceAll(code, "\\\n", " "))
}

// hasShellShebang reports whether a script's first line names a shell, as in "#!/usr/bin/env -S bash -e".
func hasShellShebang(script string) bool {
	firstLine, _, _ := strings.Cut(script, "\n")
	interpreter, ok := strings.CutPrefix(firstLine, "#!")
	isShell := func(word string) bool { return slices.Contains(shells, programName(word)) }
	return ok && slices.ContainsFunc(strings.Fields(interpreter), isShell)
}

// readScript returns a file's text up to any binary data, or "" if it is not a readable regular file.
func readScript(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}

	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer file.Close()

	const maxScript = 1 << 20
	content, _ := io.ReadAll(io.LimitReader(file, maxScript))
	text, _, _ := bytes.Cut(content, []byte{0})
	return string(text)
}
