//go:build e2e

package compat

import (
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

// documentedFlags lists the flags that the help names: one line for the server, and one for each command.
func documentedFlags(t *testing.T, binary string) []byte {
	var list []byte
	add := func(command, help string) {
		list = append(list, command+":"...)
		for _, flag := range regexp.MustCompile(`(?m)^  (-[a-z][a-z-]*)`).FindAllStringSubmatch(help, -1) {
			list = append(list, " "+flag[1]...)
		}
		list = append(list, '\n')
	}
	help := mustRun(t, binary, "-help")
	add("qserver", help)
	for _, command := range regexp.MustCompile(`(?m)^  qserver ([a-z]+) `).FindAllStringSubmatch(help, -1) {
		if name := command[1]; name != "help" {
			add("qserver "+name, mustRun(t, binary, "help", name))
		}
	}
	return list
}

func TestFlagsStillExist(t *testing.T) {
	parallel(t)
	interfaceTest(t, func(t *testing.T, p promise) {
		if *golden.Update {
			record(t, previous, "flags.txt", documentedFlags(t, previousBinary(t)))
		}
		for line := range strings.Lines(string(recorded(t, previous, "flags.txt"))) {
			command, flags, _ := strings.Cut(line, ":")
			if p.excuses(command) {
				continue
			}

			args := strings.Fields(command)[1:]
			// The value may be invalid, which is another error. -help keeps the command from running.
			defined := func(flag string) bool {
				out, _ := run(t, harness.Binary(t), append(args, flag+"=1", "-help")...)
				return !strings.Contains(out, "not defined")
			}
			mustRun(t, harness.Binary(t), append([]string{"help"}, args...)...)
			if command == "qserver cron" {
				args = append(args, "add") // its flags follow a verb
			}
			if defined("-no-such-flag") {
				t.Errorf("%s: an unknown flag is not detected", command)
			}
			for flag := range strings.FieldsSeq(flags) {
				if !p.excuses(flag) && !defined(flag) {
					t.Errorf("%s has lost %s", command, flag)
				}
			}
		}
	})
}
