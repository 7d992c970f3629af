package jobcommand

import (
	"regexp"
	"slices"
	"strings"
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
	keyword       string      // that starts a compound command, such as while or {
	parts         []shellList // of a compound command, in order: a condition precedes what depends on it
	words         []string    // of a simple command, from its name on
	substitutions []string    // the code of each $(…) in it
	ownInput      bool        // its standard input is redirected
}

// shellParser finds the structure of a shell's code. It skips what it does not understand.
type shellParser struct {
	tokens    []shellToken
	functions map[string]shellCommand
}

// parseShell returns the commands of code, and adds the functions that it defines to functions.
func parseShell(code string, functions map[string]shellCommand) (list shellList) {
	p := shellParser{tokens: scanShell(code), functions: functions}
	for len(p.tokens) > 0 {
		list = append(list, p.list()...)
		p.next() // it closes nothing
	}
	return list
}

func (p *shellParser) peek() shellToken {
	if len(p.tokens) == 0 {
		return shellToken{kind: endToken}
	}
	return p.tokens[0]
}

func (p *shellParser) next() shellToken {
	token := p.peek()
	p.tokens = p.tokens[min(1, len(p.tokens)):]
	return token
}

// at reports whether the next token is one of these operators or keywords.
func (p *shellParser) at(texts ...string) bool {
	return !p.peek().quoted && slices.Contains(texts, p.peek().text)
}

// accept is like at, but consumes the token.
func (p *shellParser) accept(texts ...string) bool {
	found := p.at(texts...)
	if found {
		p.next()
	}
	return found
}

// skipThrough consumes tokens up to and including one of texts, which it returns. It returns "" if there is none.
func (p *shellParser) skipThrough(texts ...string) string {
	for len(p.tokens) > 0 && !p.at(texts...) {
		p.next()
	}
	return p.next().text
}

func (p *shellParser) skipLineEnds() {
	for p.accept(";", "&") {
	}
}

var listEnds = strings.Fields("then elif else fi do done esac } ) ;; ;& ;;&")

func (p *shellParser) list() (list shellList) {
	for {
		after := ";"
		if p.at("&&", "||") {
			after = p.next().text
		}

		p.skipLineEnds()
		if len(p.tokens) == 0 || p.at(listEnds...) {
			return list
		}
		list = append(list, p.pipeline(after))
	}
}

func (p *shellParser) pipeline(after string) shellPipeline {
	pipeline := shellPipeline{after: after, negated: p.accept("!")}
	pipeline.commands = append(pipeline.commands, p.command())
	for p.accept("|", "|&") {
		p.skipLineEnds()
		pipeline.commands = append(pipeline.commands, p.command())
	}
	return pipeline
}

func (p *shellParser) command() (command shellCommand) {
	isFunction := p.accept("function") || len(p.tokens) > 2 && p.tokens[1].text == "(" && p.tokens[2].text == ")"
	if isFunction {
		name := p.next().text
		for p.accept("(") && p.accept(")") {
		}
		p.skipLineEnds()
		p.functions[name] = p.command()
		return command
	}

	if p.at("{", "(", "if", "while", "until", "for", "select", "case") {
		command.keyword = p.next().text
		command.parts = p.parts(command.keyword)
	}
	p.addWords(&command)
	return command
}

// parts parses the rest of the compound command that keyword starts.
func (p *shellParser) parts(keyword string) (parts []shellList) {
	switch keyword {
	case "case":
		for p.skipThrough(")", "esac") == ")" {
			parts = append(parts, p.list())
		}
		return parts
	case "for", "select":
		p.skipThrough("do")
	}

	parts = append(parts, p.list())
	for p.accept("do", "then", "elif", "else") {
		parts = append(parts, p.list())
	}
	p.accept("done", "fi", "}", ")")
	return parts
}

// beforeName matches the words that may precede a command's name.
var beforeName = regexp.MustCompile(`^(?:\w+\+?=|(?:builtin|command|time)$)`)

// addWords adds the words and redirections up to the next operator to command.
func (p *shellParser) addWords(command *shellCommand) {
	for p.peek().kind == wordToken || p.peek().kind == redirectToken {
		if command.keyword != "" && p.peek().kind == wordToken { // as in "done }"
			return
		}

		token := p.next()
		command.substitutions = append(command.substitutions, token.substitutions...)
		switch {
		case token.kind == redirectToken:
			source := p.next().text
			isInput := strings.HasPrefix(strings.TrimPrefix(token.text, "0"), "<")
			staysStdin := source == "/dev/stdin" || source == "${1:-/dev/stdin}"
			command.ownInput = command.ownInput || isInput && !staysStdin
		case len(command.words) > 0 || !beforeName.MatchString(token.text):
			command.words = append(command.words, token.text)
		}
	}
}
