package remote

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"qserver/internal/textfile"
	"qserver/storage/datadir"
)

// SaveServer adds a server to the user's list. url may be a list of URLs. If SaveServer has saved this name with the
// same login before, and the user has not edited that line, it updates the URLs. It never changes any other entry: if
// the name has one, it returns an error that shows the line.
func SaveServer(name, url, user, passwordFile, caFile string) error {
	login := fmt.Sprintf("user=%s password-file=%s ca=%s", user, quotePath(passwordFile), quotePath(caFile))
	entry := formatEntry(name, url, login)

	path, text, err := readListToEdit()
	if err != nil {
		return err
	}

	words, lineNumber := findEntry(string(text), name)
	if words == nil {
		return writeListWith(path, text, entry)
	}

	plainEntry := name + " " + url + " " + login
	if slices.Equal(words, splitEntry(entry)) || slices.Equal(words, splitEntry(plainEntry)) {
		return nil
	}
	if !isUnedited(words, url, login) {
		return fmt.Errorf("%s has a different entry with this name; the new one would be:\n  %s", path, plainEntry)
	}

	lines := slices.Collect(strings.Lines(string(text)))
	lines[lineNumber-1] = entry + "\n"
	return datadir.WriteFile(path, []byte(strings.Join(lines, "")))
}

// ServersListing returns the names of the saved servers that list all of urls, or nil if the file cannot be read.
func ServersListing(urls []string) (names []string) {
	_, text, _ := readListToEdit()
	for _, name := range ServerNames() {
		words, _ := findEntry(string(text), name)
		if len(words) < 2 {
			continue
		}

		listed := splitList(words[1])
		if !slices.ContainsFunc(urls, func(url string) bool { return !slices.Contains(listed, url) }) {
			names = append(names, name)
		}
	}
	return names
}

// formatEntry returns a line for the server list. An entry with several URLs ends in a comment with their checksum, by
// which isUnedited recognizes it.
func formatEntry(name, urls, login string) string {
	entry := name + " " + urls + " " + login
	if !strings.Contains(urls, ",") {
		return entry
	}
	return fmt.Sprintf("%s # qserver init %08x", entry, crc32.ChecksumIEEE([]byte(urls)))
}

// isUnedited reports whether words are an entry that SaveServer has written with this login, and with the same first
// node as urls.
func isUnedited(words []string, urls, login string) bool {
	if len(words) < 2 {
		return false
	}

	name, savedURLs := words[0], words[1]
	sameFirstNode := splitList(savedURLs)[0] == splitList(urls)[0]
	return sameFirstNode && slices.Equal(words, splitEntry(formatEntry(name, savedURLs, login)))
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
	return datadir.WriteFile(path, text)
}

// quotePath quotes a path that has white space inside it, so that it remains one word in the server list.
func quotePath(path string) string {
	if len(strings.Fields(path)) > 1 {
		return strconv.Quote(path)
	}
	return path
}
