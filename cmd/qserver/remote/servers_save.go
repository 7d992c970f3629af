package remote

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"qserver/internal/textfile"
	"qserver/storage/folder"
)

// SaveServer adds a server to the user's list, unless it is already there. It never changes an entry: if the name has
// a different one, it returns an error that shows the line.
func SaveServer(name, url, user, passwordFile, caFile string) error {
	entry := fmt.Sprintf("%s %s user=%s password-file=%s ca=%s",
		name, url, user, quotePath(passwordFile), quotePath(caFile))

	path, text, err := readListToEdit()
	if err != nil {
		return err
	}

	for line := range strings.Lines(string(text)) {
		words := splitEntry(line)
		if slices.Equal(words, splitEntry(entry)) {
			return nil
		}
		if len(words) > 0 && words[0] == name {
			return fmt.Errorf("%s has a different entry with this name; the new one would be:\n  %s", path, entry)
		}
	}

	return writeListWith(path, text, entry)
}

// readListToEdit returns the real path of the server list, and its text, which is empty if the file is missing.
func readListToEdit() (path string, text []byte, err error) {
	path, err = ServersPath()
	if err != nil {
		return "", nil, err
	}

	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target // replace the file, not the link to it
	}

	text, err = textfile.Read(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", nil, err
	}
	return path, text, nil
}

// writeListWith replaces the server list at path with text, followed by entry on a line of its own.
func writeListWith(path string, text []byte, entry string) error {
	if len(text) > 0 && !bytes.HasSuffix(text, []byte("\n")) {
		text = append(text, '\n')
	}
	text = append(text, entry+"\n"...)

	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return folder.WriteFile(path, text)
}

// quotePath quotes a path that has white space inside it, so that it remains one word in the server list.
func quotePath(path string) string {
	if len(strings.Fields(path)) > 1 {
		return strconv.Quote(path)
	}
	return path
}
