package jobcommand

import (
	"regexp"
	"slices"
	"strings"
)

// The last lines of the runtimes' reports. Python needs no rule, because it prints the message last.
var (
	nodeFooter = regexp.MustCompile(`^Node\.js v\d+\.\S+$`)
	phpFooter  = regexp.MustCompile(`^  thrown in .* on line \d+$`)
	rubyFooter = regexp.MustCompile(`^(\tfrom .+|\t \.\.\. \d+ levels\.\.\.|\s*\^+|Did you mean\? .+| {15}\S+)$`)
	stackFrame = regexp.MustCompile(`^\s+(at .+|\.\.\. \d+ (more|common frames omitted))$`) // of Java or Node
)

// The lines that hold an exception's message, which is their only group or the one that matched.
var (
	phpHeader   = regexp.MustCompile(`Fatal error: +Uncaught (.+)|^Next ([\w\\]+(?::| in) .+)`) // causes come first
	rubyHeader  = regexp.MustCompile("^\\S.*?:\\d+:in [`'].*?': (.+)")
	stackHeader = regexp.MustCompile(`^Exception in thread ".*?" (.+)|^([\w.$]*(?:Error|Exception)(?: \[\w+\])?(?::.*)?)$`)
)

// exceptionMessage returns the class and the first line of the exception whose report ends lines, which must not be
// empty. It returns "" if they end in anything else, since the program then went on after any exception.
func exceptionMessage(lines []string) string {
	last := lines[len(lines)-1]
	switch {
	case nodeFooter.MatchString(last):
		return nodeMessage(lines[:len(lines)-1])
	case phpFooter.MatchString(last):
		return lastHeader(lines, phpHeader)
	case rubyFooter.MatchString(last), rubyHeader.MatchString(last):
		return rubyMessage(lines)
	case stackFrame.MatchString(last):
		return lastHeader(lines, stackHeader)
	}
	return ""
}

// lastHeader returns the message in the last line that matches header, or "".
func lastHeader(lines []string, header *regexp.Regexp) string {
	for _, line := range slices.Backward(lines) {
		if match := header.FindStringSubmatch(line); match != nil {
			return strings.Join(match[1:], "") // only one of the groups has matched
		}
	}
	return ""
}

var (
	nodeLocation  = regexp.MustCompile(`^(/.*|\S+):\d+$`)
	nodeUnderline = regexp.MustCompile(`^\s*\^+$`)
)

// nodeMessage returns what follows Node's excerpt of the source, because a program can throw any value:
//
//	/srv/job.js:1
//	throw "no address"
//	^
//	no address
func nodeMessage(lines []string) string {
	const excerptLines = 3 // the location, the source and the underline

	for i := len(lines) - excerptLines; i >= 0; i-- {
		startsExcerpt := nodeLocation.MatchString(lines[i]) && nodeUnderline.MatchString(lines[i+2])
		if !startsExcerpt {
			continue
		}

		afterExcerpt := strings.Join(lines[i+excerptLines:], "\n")
		thrown := strings.TrimSpace(afterExcerpt)
		message, _, _ := strings.Cut(thrown, "\n")
		if message == "{" { // a plain object, with a line for each property
			return strings.Join(strings.Fields(thrown), " ")
		}
		return message
	}

	return lastHeader(lines, stackHeader) // minified code is not underlined
}

// rubyMessage returns the message of the uncaught Ruby exception at the end of lines. Ruby prints an exception first
// and its causes after it, so the result here is "no mail (RuntimeError)":
//
//	job.rb:4:in 'run': no mail (RuntimeError)    <- rubyHeader
//	    from job.rb:9:in '<main>'                <- rubyFooter
//	job.rb:2:in 'send': closed (IOError)         <- rubyHeader of the cause
//	    from job.rb:9:in '<main>'
//
// It scans upward, and stops when the line above a header belongs to no further exception.
func rubyMessage(lines []string) string {
	message := ""
	aboveHeader := false

	for _, line := range slices.Backward(lines) {
		match := rubyHeader.FindStringSubmatch(line)
		if match != nil {
			message = match[1]
		} else if aboveHeader && !rubyFooter.MatchString(line) {
			break
		}

		aboveHeader = match != nil
	}
	return message
}
