package jobcommand

import (
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// This file tells readCheck whether a command's input is still the job's body after a redirection or a pipe.

// redirected returns the check for a statement's command, after the redirections of its standard input.
func (c readCheck) redirected(statement *syntax.Stmt) readCheck {
	for _, redirect := range statement.Redirs {
		if !strings.HasPrefix(redirect.Op.String(), "<") || redirect.N != nil && redirect.N.Value != "0" {
			continue
		}

		process, isProcess := redirect.Word.Parts[0].(*syntax.ProcSubst)
		switch {
		case isProcess && len(process.Stmts) > 0:
			c = c.piped(process.Stmts[len(process.Stmts)-1])
		case strings.HasPrefix(redirect.Op.String(), "<<"): // the shell ends the last line
			c.getsBody = false
		default:
			c.getsBody = c.holdsBody(unquoted(redirect.Word.Parts))
		}
	}
	return c
}

// keepEnding lists the filters whose output lacks a line end if their input does, unlike that of jq, grep or awk.
var keepEnding = strings.Fields("base64 bunzip2 bzcat cat dos2unix gunzip gzip head iconv rev sed tail unxz xz xzcat zcat zstd zstdcat")

var joinsOutput = regexp.MustCompile(`^-[a-zA-Z]*j|^--join-output$`)

// piped returns the check for the command that reads a statement's output.
func (c readCheck) piped(statement *syntax.Stmt) readCheck {
	if pipe, ok := statement.Cmd.(*syntax.BinaryCmd); ok {
		return c.piped(pipe.X).piped(pipe.Y)
	}

	c = c.redirected(statement)
	words := append(wordsOf(statement), "")
	switch program, args := programName(words[0]), words[1:]; {
	case program == "tee", program == "tr", program == "dd", program == "jq" && slices.ContainsFunc(args, joinsOutput.MatchString):
	case program == "printf", program == "echo": // of a variable that has the body
		c.getsBody = len(args) > 1 && (args[0] == "%s" || args[0] == "-n")
	case slices.Contains(keepEnding, program) && !slices.Contains(args, `$a\`): // with which sed adds a line end
		if files := filesOf(program, args); len(files) > 0 {
			c.getsBody = slices.ContainsFunc(files, c.holdsBody)
		}
	default:
		c.getsBody = false
	}
	return c
}

// filesOf returns the arguments that name the input of a filter.
func filesOf(program string, args []string) (files []string) {
	isValue := false
	needsScript := program == "sed" && !slices.Contains(args, "-e")
	for _, arg := range args {
		switch {
		case isValue || arg == "" || arg[0] == '-' && arg != "-":
		case needsScript:
			needsScript = false
		default:
			files = append(files, arg)
		}
		isValue = program != "cat" && slices.Contains([]string{"-c", "-e", "-f", "-n", "-t"}, arg)
	}
	return files
}

var (
	namesInput  = regexp.MustCompile(`^(?:-|0|\$[@*1]|\$\{[@*1]\b.*|/dev/stdin|/dev/fd/0)$`)
	passesInput = regexp.MustCompile(`[=-]["']?/dev/(?:stdin|fd/0)|<&\s*0`) // to a variable, or to another descriptor
	isIndirect  = regexp.MustCompile(`^(?:\d+|\$\{?\w+\}?)$`)
)

// holdsBody reports whether a file or descriptor is the standard input, or a copy that the script has made of it.
func (c readCheck) holdsBody(name string) bool {
	if namesInput.MatchString(name) {
		return c.getsBody
	}

	copies := regexp.MustCompile(`\bcat\s*(?:-\s*)?>\s*"?` + regexp.QuoteMeta(name) + `"?[ \t]*(?:[;&|)#\n]|$)`)
	return copies.MatchString(c.source) || isIndirect.MatchString(name) && passesInput.MatchString(c.source)
}
