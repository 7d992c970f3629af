package jobcommand

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// Scripts are the paths of the scripts that a command line runs. A script is briefly empty while cp overwrites it, and
// an interpreter that reads it then exits with status 0 without doing the job.
type Scripts []string

const renameAdvice = "replace a script with mv, not cp"

var errOverwritten = errors.New("the script was overwritten while it ran, so it may have skipped the job")

var (
	interpreterName = regexp.MustCompile(`^((a|ba|da|k|z)?sh|node(js)?|perl|php|python|ruby)[\d.]*$`)

	// plainOption matches the common options that can precede a script. Others may name a file that is allowed to be
	// empty, as in "node --env-file .env".
	plainOption = regexp.MustCompile(`^(-[Eefouwx]+|pipefail|--|--\S+=.*|-d|[\w.]+=.*)$`)
)

// FindScripts returns the files in a command line that start with #! or follow the name of a well-known interpreter.
// It leaves out other files, such as that of "tee -a log".
func FindScripts(command []string) Scripts {
	var scripts Scripts
	if program, err := findExecutable(command[0]); err == nil && hasShebang(program) {
		scripts = append(scripts, program)
	}

	for i := 1; i < len(command); i++ {
		interpreted := endsInInterpreter(command[:i]) && isRegularFile(command[i])
		if interpreted || hasShebang(command[i]) {
			scripts = append(scripts, command[i])
		}
	}
	return scripts
}

// endsInInterpreter reports whether words end like "nice bash -e", so that a script would come next.
func endsInInterpreter(words []string) bool {
	for _, word := range slices.Backward(words) {
		if !plainOption.MatchString(word) {
			return interpreterName.MatchString(filepath.Base(word))
		}
	}
	return false
}

// isRegularFile excludes /dev/stdin and the like, which are other files in the command than in the worker.
func isRegularFile(path string) bool {
	if slices.Contains([]string{"/dev", "/dev/fd", "/proc/self/fd"}, filepath.Dir(path)) {
		return false
	}
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

func hasShebang(path string) bool {
	if !isRegularFile(path) { // opening a FIFO would block
		return false
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()

	head, _ := io.ReadAll(io.LimitReader(file, 2))
	return string(head) == "#!"
}

// Check returns an error if a script is empty or missing.
func (s Scripts) Check() error {
	_, err := s.stat()
	return err
}

// stat is Check, but also returns the state of each script.
func (s Scripts) stat() ([]os.FileInfo, error) {
	var states []os.FileInfo
	for _, path := range s {
		state, err := os.Stat(path)
		if err != nil {
			return nil, err
		}
		if state.Size() == 0 {
			return nil, fmt.Errorf("the script %q is empty; %s", path, renameAdvice)
		}
		states = append(states, state)
	}
	return states, nil
}

// checkUnchanged returns errOverwritten if a script has been written to since stat returned before. Renaming or
// deleting one is harmless, because an interpreter keeps the file that it has opened.
func (s Scripts) checkUnchanged(before []os.FileInfo) error {
	for i, path := range s {
		now, err := os.Stat(path)
		if err != nil {
			continue
		}

		differs := now.Size() != before[i].Size() || !now.ModTime().Equal(before[i].ModTime())
		changedInPlace := differs && os.SameFile(now, before[i])
		if changedInPlace || now.Size() == 0 {
			return fmt.Errorf("%w: %q; %s", errOverwritten, path, renameAdvice)
		}
	}
	return nil
}
