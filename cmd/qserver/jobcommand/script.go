package jobcommand

import (
	"fmt"
	"os"
)

// CheckScript returns an error for a command such as "sh job" if the script is empty, as it is while cp overwrites it.
// The kernel refuses to start an empty program, but an interpreter would exit with status 0.
func CheckScript(command []string) error {
	script := scriptOf(command)
	if script == "" || !isEmptyFile(script) {
		return nil
	}
	return fmt.Errorf("the script %q is empty; replace a script with mv, not cp", script)
}

// isEmptyFile reports whether path is an empty regular file. This process's standard input does not count, because the
// child command gets a different /dev/stdin.
func isEmptyFile(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	if !info.Mode().IsRegular() || info.Size() > 0 {
		return false
	}

	stdin, err := os.Stdin.Stat()
	isOwnStdin := err == nil && os.SameFile(info, stdin)
	return !isOwnStdin
}
