package jobcommand

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// optionKind says how an interpreter's option affects the search for the script among its arguments.
type optionKind int

const (
	noValue       optionKind = iota // as in sh -e; unknown options are of this kind
	hasValue                        // the value is attached or is the next argument, as in php -d a=1
	attachedValue                   // the value is optional, and must be attached, as in perl -i.bak
	namesScript                     // the value is the script, as in php -f job
	hidesScript                     // no argument is the path of a script, as in perl -e CODE or ruby -C DIR job
	runsOperand                     // the first operand is code instead of a script, as in sh -c CODE
)

// optionSyntax lists an interpreter's options of each kind, separated by spaces.
type optionSyntax map[optionKind]string

var shells = strings.Fields("sh ash bash dash ksh mksh zsh")

var shellSyntax = optionSyntax{
	hasValue:    "-o -O --rcfile --init-file --emulate",
	hidesScript: "-s",
	runsOperand: "-c",
}

var nodeSyntax = optionSyntax{
	hasValue: "-r -C --require --conditions --import --loader --experimental-loader --env-file --env-file-if-exists " +
		"--disable-warning --dns-result-order --icu-data-dir --openssl-config --redirect-warnings --title " +
		"--unhandled-rejections --tls-keylog --localstorage-file --experimental-config-file --watch-path",
	hidesScript: "-e -p --eval --print --run",
}

// interpreters has the syntax of each interpreter other than the shells, by its name without a version.
var interpreters = map[string]optionSyntax{
	"node": nodeSyntax, "nodejs": nodeSyntax,
	"perl": {
		hasValue:      "-I",
		attachedValue: "-C -d -D -F -i -m -M -V -x",
		hidesScript:   "-e -E -S",
	},
	"php": {
		hasValue:    "-c -d -z --php-ini --define --zend-extension",
		namesScript: "-f -F --file --process-file",
		hidesScript: "-r -R --run --process-code",
	},
	"python": {
		hasValue:    "-W -X --check-hash-based-pycs",
		hidesScript: "-c -m",
	},
	"ruby": {
		hasValue:      "-E -I -r --enable --disable --encoding --external-encoding --internal-encoding",
		attachedValue: "-F -i -K -W -x",
		hidesScript:   "-C -e -S -X",
	},
}

// launchers are programs that run the command in their arguments, as in "nice -n 5 sh job".
var launchers = strings.Fields(
	"bundle busybox env flock ionice nice nohup poetry setsid stdbuf sudo time timeout uv xargs")

var flockValueOptions = strings.Fields("-w -E --wait --timeout --conflict-exit-code")

// scriptOf returns the path of the script that command gives to an interpreter or a launcher, or "" if it finds none.
func scriptOf(command []string) string {
	launched := withoutLaunchers(command)
	if len(launched) == 0 {
		return ""
	}

	if syntax := syntaxOf(programName(launched[0])); syntax != nil {
		if script, isCode := syntax.findScript(launched[1:]); !isCode {
			return script
		}
		return ""
	}

	if hasLauncher := len(launched) < len(command); !hasLauncher {
		return ""
	}
	path, _ := exec.LookPath(launched[0])
	return path // the launcher would pass an empty program to sh
}

// programName returns the name of a program without its directory and version.
func programName(path string) string { return strings.TrimRight(filepath.Base(path), "0123456789.") }

// syntaxOf returns the syntax of the named shell or other interpreter, or nil for any other program.
func syntaxOf(program string) optionSyntax {
	if slices.Contains(shells, program) {
		return shellSyntax
	}
	return interpreters[program]
}

// withoutLaunchers returns the part of command that its launchers run, or nil if it finds no program after them.
func withoutLaunchers(command []string) []string {
	expectsLock := false
	for i, word := range command {
		program := programName(word)

		switch {
		case i > 0 && strings.Contains(word, "="): // a variable or an option of the launcher
		case syntaxOf(program) != nil:
			return command[i:]
		case slices.Contains(launchers, program):
			expectsLock = program == "flock"
		case i == 0:
			return command
		case strings.HasPrefix(word, "-"):
		case expectsLock: // a lock file is empty, and may be executable
			expectsLock = slices.Contains(flockValueOptions, command[i-1])
		case !strings.Contains(word, "/") && strings.HasPrefix(command[i-1], "-") && command[i-1] != "--":
			// This may be an option's value, as in "sudo -u git".
		default:
			if _, err := exec.LookPath(word); err == nil {
				return command[i:]
			}
		}
	}
	return nil
}

// findScript returns the script among an interpreter's arguments, or "" if there is none. isCode means that the result
// is a shell's code instead of a path.
func (s optionSyntax) findScript(args []string) (script string, isCode bool) {
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]

		isOption := strings.HasPrefix(arg, "-") || strings.HasPrefix(arg, "+") // a shell also takes +x
		switch {
		case arg == "-": // the script is on standard input
			return "", false
		case arg == "--" && len(args) > 0:
			return args[0], isCode
		case !isOption:
			return arg, isCode
		}

		kind, value := s.parseOption(arg)
		if kind == runsOperand { // further letters may follow, as in -ceo pipefail
			isCode = true
			kind, value = s.parseOption("-" + value)
		}

		needsValue := kind == hasValue || kind == namesScript
		if needsValue && value == "" && len(args) > 0 {
			value = args[0]
			args = args[1:]
		}

		switch kind {
		case namesScript:
			return value, false
		case hidesScript:
			return "", false
		}
	}
	return "", false
}

// parseOption returns the kind of the option arg, and its attached value, if any. In a group of letters such as -euo,
// the first one of a kind other than noValue decides.
func (s optionSyntax) parseOption(arg string) (kind optionKind, value string) {
	if strings.HasPrefix(arg, "--") {
		name, value, _ := strings.Cut(arg, "=")
		return s.kindOf(name), value
	}

	for i := 1; i < len(arg); i++ {
		if kind := s.kindOf("-" + arg[i:i+1]); kind != noValue {
			return kind, arg[i+1:]
		}
	}
	return noValue, ""
}

// kindOf returns the kind of an option such as "-d" or "--define".
func (s optionSyntax) kindOf(option string) optionKind {
	for kind, options := range s {
		if slices.Contains(strings.Fields(options), option) {
			return kind
		}
	}
	return noValue
}
