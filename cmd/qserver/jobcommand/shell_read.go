package jobcommand

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// SkipsUnendedLine reports whether command is shell code that would skip the last line of a body without a line end. A
// shell's read gets such a line, but fails. So a script skips it if a read gets the body, and its failure decides what
// runs next, as in "while read".
//
// It looks at the text of sh -c, and at the scripts that command or that text starts, but not at those that they start.
func SkipsUnendedLine(command []string) bool {
	return readCheck{opensScripts: true, getsBody: true}.program(command)
}

// readCheck follows a job's body through shell code. Its methods report whether their code skips an unended line.
type readCheck struct {
	getsBody bool // the code's standard input is the body, or ends as the body does
	decides  bool // the code's exit status decides what runs next
	exits    bool // so does any failure, because of set -e

	opensScripts bool
	source       string                  // of the whole script
	functions    map[string]*syntax.Stmt // that are not being checked already
}

func (c readCheck) deciding(decides bool) readCheck {
	c.decides = decides
	return c
}

// program checks the command line of another process.
func (c readCheck) program(command []string) bool {
	command = withoutLaunchers(command)
	if len(command) == 0 {
		return false
	}
	c.decides, c.exits, c.functions = false, false, make(map[string]*syntax.Stmt)

	program := programName(command[0])
	if slices.Contains(shells, program) {
		c.exits = slices.ContainsFunc(command[1:], optionE.MatchString)
		operand, isCode := shellSyntax.findScript(command[1:])
		return isCode && c.code(operand) || !isCode && c.script(readScript(operand))
	}

	// A version manager's wrapper of an interpreter is a shell script, but leaves the input alone.
	if _, isInterpreter := interpreters[program]; isInterpreter || !c.opensScripts {
		return false
	}
	path, _ := exec.LookPath(command[0])
	text := readScript(path)
	return hasShellShebang(text) && c.script(text)
}

// script checks the content of a file.
func (c readCheck) script(text string) bool {
	opens := c.opensScripts
	c.opensScripts = false
	return opens && c.code(text)
}

var (
	wordRead = regexp.MustCompile(`\bread\s`)
	optionE  = regexp.MustCompile(`^(?:#!.*\s)?-[a-zA-Z]*e|^errexit$`) // as an argument, or in a script's first line
)

func (c readCheck) code(source string) bool {
	source = strings.ToValidUTF8(source, "?")
	file, err := syntax.NewParser().Parse(strings.NewReader(source), "")
	if err != nil { // another dialect, in which any read may lose a job
		return c.getsBody && wordRead.MatchString(source)
	}

	c.source, c.exits = source, c.exits || optionE.MatchString(source)
	return c.list(file.Stmts)
}

var testsVariable = regexp.MustCompile(`^(?:if\s+)?(?:\[\[?|test)\s+-n\s+"?\$\{?(\w+)`)

// takesUpRest reports whether next looks at what the last read of a loop has left in its variable.
func takesUpRest(statement, next *syntax.Stmt) bool {
	loop, isLoop := statement.Cmd.(*syntax.WhileClause)
	if !isLoop || len(loop.Cond) == 0 {
		return false
	}
	tested := testsVariable.FindStringSubmatch(printed(next))
	return tested != nil && slices.Contains(wordsOf(loop.Cond[0]), tested[1])
}

func (c readCheck) list(statements []*syntax.Stmt) bool {
	for i, statement := range statements {
		isLast := i == len(statements)-1
		if !isLast && takesUpRest(statement, statements[i+1]) {
			continue
		}
		if c.deciding(c.decides && isLast).statement(statement) {
			return true
		}

		switch words := append(wordsOf(statement), ""); {
		case words[0] == "exec" && words[1] == "":
			c = c.redirected(statement)
		case words[0] == "set":
			c.exits = words[1] != "+e" && (c.exits || slices.ContainsFunc(words, optionE.MatchString))
		}
	}
	return false
}

func (c readCheck) statement(statement *syntax.Stmt) bool {
	c = c.redirected(statement)
	condition := c.deciding(true)

	switch node := statement.Cmd.(type) {
	case nil:
		return false
	case *syntax.BinaryCmd:
		switch node.Op {
		case syntax.AndStmt:
			return condition.statement(node.X) || c.statement(node.Y)
		case syntax.OrStmt:
			if forgives(node.Y) {
				condition.decides, condition.exits = false, false
			}
			return condition.statement(node.X) || c.statement(node.Y)
		}
		return c.deciding(false).statement(node.X) || c.piped(node.X).statement(node.Y)
	case *syntax.WhileClause:
		return condition.list(node.Cond) || c.list(node.Do)
	case *syntax.IfClause:
		return condition.list(node.Cond) || c.list(node.Then) || node.Else != nil && c.statement(&syntax.Stmt{Cmd: node.Else})
	case *syntax.Block:
		return c.list(node.Stmts)
	case *syntax.Subshell:
		return c.list(node.Stmts)
	case *syntax.FuncDecl:
		c.functions[node.Name.Value] = node.Body
		return false
	}

	// These are the statements in a for or a case, and in each $(…).
	skips := false
	syntax.Walk(statement.Cmd, func(node syntax.Node) bool {
		inner, found := node.(*syntax.Stmt)
		skips = skips || found && c.deciding(false).statement(inner)
		return !found
	})
	return skips || c.call(wordsOf(statement))
}

// call checks a simple command.
func (c readCheck) call(words []string) bool {
	if len(words) == 0 {
		return false
	}

	name, args := words[0], words[1:]
	if function, ok := c.functions[name]; ok {
		delete(c.functions, name) // it may call itself
		defer func() { c.functions[name] = function }()
		return c.statement(function)
	}

	switch name {
	case "read":
		return (c.decides || c.exits) && c.getsBody && (!slices.ContainsFunc(args, otherDescriptor.MatchString) || passesInput.MatchString(c.source))
	case "builtin", "command":
		return c.call(args)
	case "eval":
		return c.code(strings.Join(args, " "))
	case "exec":
		return c.program(args)
	case ".", "source":
		return len(args) > 0 && c.script(readScript(args[0]))
	}
	return c.program(words)
}

var otherDescriptor = regexp.MustCompile(`^-[a-z]*u`)

// forgives reports whether the statement after "read … ||" goes on with the line that read has stored.
func forgives(statement *syntax.Stmt) bool {
	_, isTest := statement.Cmd.(*syntax.TestClause)
	words := wordsOf(statement)
	return isTest || len(words) > 0 && slices.Contains([]string{"true", ":", "[", "test"}, words[0])
}

// wordsOf returns the name and the arguments of a simple command, without their quotes, and nil for any other statement.
func wordsOf(statement *syntax.Stmt) (words []string) {
	if call, ok := statement.Cmd.(*syntax.CallExpr); ok {
		for _, word := range call.Args {
			words = append(words, unquoted(word.Parts))
		}
	}
	return words
}

// unquoted returns the text of a word. Variables and substitutions stay as they are written.
func unquoted(parts []syntax.WordPart) string {
	var text strings.Builder
	for _, part := range parts {
		switch part := part.(type) {
		case *syntax.Lit:
			text.WriteString(strings.TrimPrefix(part.Value, `\`))
		case *syntax.SglQuoted:
			text.WriteString(part.Value)
		case *syntax.DblQuoted:
			text.WriteString(unquoted(part.Parts))
		default:
			text.WriteString(printed(part))
		}
	}
	return text.String()
}

func printed(node syntax.Node) string {
	var text strings.Builder
	_ = syntax.NewPrinter().Print(&text, node) // a Builder does not fail
	return text.String()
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
