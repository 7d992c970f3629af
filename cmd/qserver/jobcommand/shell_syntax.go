package jobcommand

import (
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// shellList is a sequence of pipelines, such as a script or the body of a loop.
type shellList []shellPipeline

// shellPipeline is one or more commands that are joined by |.
type shellPipeline struct {
	after    string // what joins it to the previous one: "&&", "||" or ";"
	negated  bool   // it starts with !
	commands []shellCommand
}

// shellCommand is a simple command, or a compound one such as a loop.
type shellCommand struct {
	keyword       string      // "while", "if" or "{" for those compound commands
	parts         []shellList // of a compound command, in order: a condition precedes what depends on it
	words         []string    // of a simple command, from its name on
	substitutions []shellList // each $(…) in it
	ownInput      bool        // its standard input is redirected
}

// shellOutline reduces a syntax tree to the types above.
type shellOutline struct{ functions map[string]shellCommand }

// parseShell returns the commands of code up to any syntax error, and adds the functions that it defines to functions.
func parseShell(code string, functions map[string]shellCommand) (list shellList) {
	for statement, err := range syntax.NewParser().StmtsSeq(strings.NewReader(code)) {
		if err != nil {
			break
		}
		list = append(list, shellOutline{functions}.list(statement)...)
	}
	return list
}

func (o shellOutline) list(statements ...*syntax.Stmt) (list shellList) {
	for _, statement := range statements {
		if both, ok := statement.Cmd.(*syntax.BinaryCmd); ok && (both.Op == syntax.AndStmt || both.Op == syntax.OrStmt) {
			left, right := o.list(both.X), o.list(both.Y)
			right[0].after = both.Op.String()
			list = append(append(list, left...), right...)
		} else {
			list = append(list, shellPipeline{after: ";", negated: statement.Negated, commands: o.pipeline(statement)})
		}
	}
	return list
}

func (o shellOutline) pipeline(statement *syntax.Stmt) []shellCommand {
	var command shellCommand
	switch node := statement.Cmd.(type) {
	case *syntax.BinaryCmd:
		return append(o.pipeline(node.X), o.pipeline(node.Y)...)
	case *syntax.TimeClause:
		if node.Stmt != nil {
			return o.pipeline(node.Stmt)
		}
	case *syntax.FuncDecl:
		o.functions[node.Name.Value] = o.pipeline(node.Body)[0]
	case *syntax.Block:
		command = shellCommand{keyword: "{", parts: []shellList{o.list(node.Stmts...)}}
	case *syntax.Subshell:
		command.parts = []shellList{o.list(node.Stmts...)}
	case *syntax.ForClause:
		command.parts = []shellList{o.list(node.Do...)}
	case *syntax.WhileClause:
		command.parts = []shellList{o.list(node.Cond...), o.list(node.Do...)}
		if !node.Until {
			command.keyword = "while"
		}
	case *syntax.IfClause:
		command.keyword = "if"
		for ; node != nil; node = node.Else {
			command.parts = append(command.parts, o.list(node.Cond...), o.list(node.Then...))
		}
	case *syntax.CaseClause:
		for _, item := range node.Items {
			command.parts = append(command.parts, o.list(item.Stmts...))
		}
	case *syntax.CallExpr:
		command.substitutions = o.substitutions(node)
		for _, word := range node.Args {
			if text := o.text(word.Parts); len(command.words) > 0 || text != "builtin" && text != "command" {
				command.words = append(command.words, text)
			}
		}
	case *syntax.DeclClause:
		command.substitutions = o.substitutions(node)
	}

	command.ownInput = slices.ContainsFunc(statement.Redirs, func(r *syntax.Redirect) bool {
		isInput := strings.HasPrefix(r.Op.String(), "<") && (r.N == nil || r.N.Value == "0")
		return isInput && !slices.Contains([]string{"/dev/stdin", "${1:-/dev/stdin}"}, o.text(r.Word.Parts))
	})
	return []shellCommand{command}
}

func (o shellOutline) substitutions(command syntax.Node) (lists []shellList) {
	syntax.Walk(command, func(node syntax.Node) bool {
		substitution, found := node.(*syntax.CmdSubst)
		if found {
			lists = append(lists, o.list(substitution.Stmts...))
		}
		return !found
	})
	return lists
}

// text returns a word without its quotes. Variables and substitutions stay as they are written.
func (o shellOutline) text(parts []syntax.WordPart) string {
	var text strings.Builder
	for _, part := range parts {
		switch part := part.(type) {
		case *syntax.Lit:
			text.WriteString(strings.ReplaceAll(part.Value, `\`, ""))
		case *syntax.SglQuoted:
			text.WriteString(part.Value)
		case *syntax.DblQuoted:
			text.WriteString(o.text(part.Parts))
		default:
			_ = syntax.NewPrinter().Print(&text, part) // a Builder does not fail
		}
	}
	return text.String()
}
