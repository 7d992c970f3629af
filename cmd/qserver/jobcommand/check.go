package jobcommand

import (
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Check returns an error if a program cannot be started, without running it. It finds a file that is missing or not
// executable, and a missing interpreter or dynamic loader. Anything else, such as a static binary for another
// processor, fails in [Runner.Handle].
func Check(program string) error {
	path, err := findExecutable(program)
	if err != nil {
		return fmt.Errorf("%w%s", err, adviceFor(program))
	}

	file, err := os.Open(path)
	if err != nil {
		return nil // a binary need not be readable
	}
	defer file.Close()

	const headLen = 512
	head, err := io.ReadAll(io.LimitReader(file, headLen))
	if err != nil {
		return err
	}

	if len(head) == 0 {
		return errors.New("it is empty")
	}
	if script, ok := bytes.CutPrefix(head, []byte("#!")); ok {
		line, _, _ := strings.Cut(string(script), "\n")
		return checkInterpreter(line)
	}
	if hasByteOrderMark(head) {
		return errors.New("it starts with a byte order mark: save it as UTF-8 without one")
	}

	isText := !bytes.Contains(head, []byte{0})
	if isText {
		return errNoInterpreter
	}
	return checkLoader(file)
}

var errNoInterpreter = errors.New("a script's first line must name its interpreter, as in #!/bin/sh")

// findExecutable returns the path of a program, as exec.LookPath does. It returns only the innermost error, which does
// not repeat the name.
func findExecutable(name string) (string, error) {
	path, err := exec.LookPath(name)
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return path, err
}

// adviceFor returns a remedy to append to the error of findExecutable, or "".
func adviceFor(program string) string {
	info, err := os.Stat(program)
	isFile := err == nil && !info.IsDir()

	switch {
	case isFile && !strings.Contains(program, "/"):
		return "; for the file in this directory, put ./ before its name"
	case isFile:
		return "; make it executable with chmod +x"
	case strings.Contains(program, " "):
		return "; no shell splits the command, so pass its arguments separately, or use sh -c"
	}
	return ""
}

// hasByteOrderMark reports whether a file's first bytes are the byte order mark of UTF-8 or UTF-16.
func hasByteOrderMark(head []byte) bool {
	for _, mark := range []string{"\xef\xbb\xbf", "\xff\xfe", "\xfe\xff"} {
		if bytes.HasPrefix(head, []byte(mark)) {
			return true
		}
	}
	return false
}

// checkInterpreter returns an error unless a script's interpreter exists and is executable. line is the script's first
// line after "#!", such as "/bin/sh -e". For "/usr/bin/env python3", it checks both programs.
func checkInterpreter(line string) error {
	// The kernel splits at these two characters only, so a CR becomes part of the last word.
	words := strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
	if len(words) == 0 {
		return errNoInterpreter
	}

	programs := words[:1]
	runsThroughEnv := len(words) == 2 && filepath.Base(words[0]) == "env" && !strings.HasPrefix(words[1], "-")
	if runsThroughEnv {
		programs = words
	}

	for _, program := range programs {
		if strings.Contains(program, "\r") {
			return errors.New("its lines end in CR or CRLF: convert them to LF")
		}

		// ErrDot means that the program exists, in a directory that PATH gives as a relative path.
		_, err := findExecutable(program)
		if err != nil && !errors.Is(err, exec.ErrDot) {
			return fmt.Errorf("its interpreter %q: %w", program, err)
		}
	}
	return nil
}

// checkLoader checks that the dynamic loader of an ELF binary exists. It accepts files in other formats.
func checkLoader(file *os.File) error {
	binary, err := elf.NewFile(file)
	if err != nil {
		return nil // not an ELF file
	}

	for _, segment := range binary.Progs {
		if segment.Type != elf.PT_INTERP {
			continue
		}

		name, err := io.ReadAll(segment.Open())
		if err != nil {
			return err
		}

		loader, _, _ := strings.Cut(string(name), "\x00")
		if _, err := findExecutable(loader); err != nil {
			return fmt.Errorf("it was built for another system: its loader %q: %w", loader, err)
		}
	}
	return nil
}
