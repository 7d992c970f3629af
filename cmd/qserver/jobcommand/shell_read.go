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

// SkipsUnendedLine reports whether command is shell code that would skip the last line of a body without a line end,
// and still succeed. A shell's read gets such a line, but fails. That takes a read whose input is the body, and whose
// failure ends a loop or bypasses the work, as in "while read".
//
// It looks at the text of sh -c, and at the scripts that command or that text starts, but not at those that they start.
func SkipsUnendedLine(command []string) bool {
	return readCheck{opensScripts: true}.program(command)
}

// readCheck follows a job's body through shell code. Each method is given code whose standard input is the body, and
// reports whether that code skips an unended line.
type readCheck struct {
	opensScripts bool
	functions    map[string]shellCommand // those that have not been checked yet
}

// program checks the command line of another process.
func (c readCheck) program(command []string) bool {
	command = withoutLaunchers(command)
	if len(command) == 0 {
		return false
	}

	program := programName(command[0])
	if slices.Contains(shells, program) {
		operand, isCode := shellSyntax.findScript(command[1:])
		if !isCode {
			return c.opensScripts && readCheck{}.shell(readScript(operand))
		}
		return c.shell(operand)
	}

	// A version manager's wrapper of an interpreter is a shell script, but leaves the input alone.
	if _, isInterpreter := interpreters[program]; isInterpreter || !c.opensScripts {
		return false
	}
	path, _ := exec.LookPath(command[0])
	text := readScript(path)
	return hasShellShebang(text) && readCheck{}.shell(text)
}

// shell checks the code of a new shell.
func (c readCheck) shell(code string) bool {
	c.functions = make(map[string]shellCommand)
	return c.code(code)
}

func (c readCheck) code(code string) bool { return c.list(parseShell(code, c.functions)) }

func (c readCheck) list(list shellList) bool {
	for i, pipeline := range list {
		first := pipeline.commands[0]
		if first.ownInput && slices.Equal(first.words, []string{"exec"}) { // the rest has another input
			return false
		}

		following := list[i+1:]
		if read, ok := pipeline.finalRead(); ok && !pipeline.negated && skipsAfterFailure(following, read) {
			return true
		}
		for _, command := range pipeline.bodyReaders() {
			if c.command(command, following) {
				return true
			}
		}
	}
	return false
}

// command checks one command. following is the rest of its list.
func (c readCheck) command(command shellCommand, following shellList) bool {
	switch {
	case command.skipsByCondition(following), slices.ContainsFunc(command.parts, c.list),
		slices.ContainsFunc(command.substitutions, c.list):
		return true
	case len(command.words) == 0:
		return false
	}

	name, args := command.words[0], command.words[1:]
	if function, ok := c.functions[name]; ok {
		delete(c.functions, name) // it may call itself
		return !function.ownInput && c.command(function, following)
	}

	switch name {
	case "eval":
		return c.code(strings.Join(args, " "))
	case "exec":
		return c.program(args)
	case ".", "source":
		return c.opensScripts && len(args) > 0 && readCheck{}.shell(readScript(args[0]))
	}
	return c.program(command.words)
}

// bodyReaders returns the commands of p whose input is the body, or ends as the body does.
func (p shellPipeline) bodyReaders() []shellCommand {
	for i, command := range p.commands {
		if command.ownInput {
			return p.commands[:i]
		}
		if !command.keepsEnding() {
			return p.commands[:i+1]
		}
	}
	return p.commands
}

// keepsEnding reports whether c copies its standard input without adding a line end, unlike jq, grep or awk.
func (c shellCommand) keepsEnding() bool {
	if len(c.words) == 0 {
		return false
	}

	operands := 0
	for _, word := range c.words[1:] {
		if !strings.HasPrefix(word, "-") {
			operands++
		}
	}

	switch c.words[0] {
	case "tr", "tee":
		return true
	case "cat", "gunzip", "zcat":
		return operands == 0
	case "sed":
		return operands == 1 && !strings.HasPrefix(c.words[len(c.words)-1], "$") // as '$a\', it adds one
	}
	return false
}

// otherThanLine matches the options with which read has another input, or does not wait for a line end.
var otherThanLine = regexp.MustCompile(`^-[a-zA-Z]*[dnNu]`)

// finalRead returns the last command of p, and reports whether it reads a line of the body.
func (p shellPipeline) finalRead() (read shellCommand, ok bool) {
	read = p.commands[len(p.commands)-1]
	isRead := len(read.words) > 0 && read.words[0] == "read"
	getsBody := len(p.bodyReaders()) == len(p.commands)
	return read, isRead && getsBody && !slices.ContainsFunc(read.words, otherThanLine.MatchString)
}

// skipsByCondition reports whether c is a while or an if that bypasses its work when a read in its condition fails.
// following is the rest of its list.
func (c shellCommand) skipsByCondition(following shellList) bool {
	if c.keyword != "while" && c.keyword != "if" || len(c.parts) < 2 {
		return false
	}

	condition, hasElse := c.parts[0], len(c.parts) > 2
	for i, pipeline := range condition {
		read, ok := pipeline.finalRead()
		decides := ok && len(condition[i+1:].afterAndChain()) == 0 // unlike in: read x || [ -n "$x" ]
		switch {
		case decides && pipeline.negated:
			return c.parts[1].leaves("exit", "return") // their status is that of the condition
		case decides:
			return !hasElse && !following.startsWithVariableOf(read)
		}
	}
	return false
}

// skipsAfterFailure reports whether the pipelines after a failed read bypass their work and succeed, as in
// "read x || exit 0" and "read x && work; echo done". A job that fails is not lost.
func skipsAfterFailure(following shellList, read shellCommand) bool {
	resumed := following.afterAndChain()
	switch {
	case len(resumed) == 0:
		return false
	case resumed[0].after == "||":
		return resumed[:1].leaves()
	}
	return len(resumed) < len(following) && !resumed.startsWithVariableOf(read)
}

// afterAndChain returns l without the pipelines at its start that && makes depend on an earlier one.
func (l shellList) afterAndChain() shellList {
	for len(l) > 0 && l[0].after == "&&" {
		l = l[1:]
	}
	return l
}

// leaves reports whether l ends by leaving its loop, function or script successfully, or with one of the commands in
// also.
func (l shellList) leaves(also ...string) bool {
	if len(l) == 0 || len(l) > 1 && l[len(l)-1].after != ";" {
		return false
	}

	last := l[len(l)-1].commands[0]
	if last.keyword == "{" {
		return last.parts[0].leaves()
	}
	return slices.Contains(append(also, "break", "continue", "exit 0", "return 0"), strings.Join(last.words, " "))
}

// startsWithVariableOf reports whether the first command of l uses what read has stored, which is then not skipped.
func (l shellList) startsWithVariableOf(read shellCommand) bool {
	if len(l) == 0 {
		return false
	}

	first := l[0].commands[0]
	if first.keyword == "if" {
		return first.parts[0].startsWithVariableOf(read)
	}

	text := strings.Join(first.words, " ")
	for _, use := range variableUse.FindAllStringSubmatch(text, -1) {
		if slices.Contains(read.words[1:], use[1]) {
			return true
		}
	}
	return false
}

var variableUse = regexp.MustCompile(`\$\{?(\w+)`)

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
