package remote

import (
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/internal/textfile"
)

// ServersPath returns the path of the file that lists the user's saved servers.
func ServersPath() (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", cli.WithCode(cli.ExitConfig, fmt.Errorf("-server: cannot find your configuration directory: %w", err))
	}
	return filepath.Join(dir, "qserver", "servers"), nil
}

// ServerNames returns the names of the user's saved servers, or nil if the file cannot be read.
func ServerNames() (names []string) {
	path, err := ServersPath()
	if err != nil {
		return nil
	}

	text, _ := textfile.Read(path)
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		isEntry := len(words) > 0 && !strings.HasPrefix(words[0], "#")
		if isEntry {
			names = append(names, words[0])
		}
	}
	return names
}

// loadSavedServer sets r's address and credentials from the saved server with this name.
func (r *Server) loadSavedServer(name string) error {
	if conflict := r.conflictingFlag(); conflict != "" {
		return cli.UsageError("give -server %s or -%s, not both: the server list already provides that setting",
			name, conflict)
	}

	path, err := ServersPath()
	if err != nil {
		return err
	}
	text, err := textfile.Read(path)
	if err != nil {
		err = fmt.Errorf("-server %s: %w (qserver help servers explains the file)", name, err)
		return cli.WithCode(cli.ExitConfig, err)
	}

	words, lineNumber := findEntry(string(text), name)
	if words == nil {
		savedNames := strings.Join(ServerNames(), ", ")
		return cli.UsageError("-server %s: %s has no such server; it has: %s", name, path, savedNames)
	}

	if err := r.applySavedEntry(path, words[1:]); err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("%s:%d: %w (qserver help servers)", path, lineNumber, err))
	}
	r.list.savedName = name
	return nil
}

// NamesFirstNode reports whether the value of -server is also the first host of its list, as in the entries that qserver
// init saves. Call it only after Nodes has succeeded.
func (r *Server) NamesFirstNode() bool {
	host, _, _ := net.SplitHostPort(r.list.endpoints[0].address)
	return host != "" && strings.EqualFold(host, r.list.savedName)
}

// conflictingFlag returns the name of a flag that is set and cannot be combined with -server, or "".
func (r *Server) conflictingFlag() string {
	name := ""
	r.flags.Visit(func(given *flag.Flag) {
		if given.Name == "admin" || given.Name == "admin-ca" {
			name = given.Name
		}
	})
	return name
}

// findEntry returns the words and line number of the first entry for name in a server list, or nil if there is none.
func findEntry(list, name string) (words []string, lineNumber int) {
	for line := range strings.Lines(list) {
		lineNumber++
		words = splitEntry(line)
		if len(words) > 0 && words[0] == name {
			return words, lineNumber
		}
	}
	return nil, 0
}

// entryWord matches an option with a quoted path, or any other word. Quotes in a password are part of it.
var entryWord = regexp.MustCompile(`(ca=|password-file=|token-file=)("(?:[^"\\]|\\.)*")|[^\s\v\x{85}\pZ]+`)

// splitEntry returns the words of a line of the server list, and removes the quotes around paths. For example, ca="my
// ca.pem" is one word, with the option ca= and the path my ca.pem.
func splitEntry(line string) (words []string) {
	for _, match := range entryWord.FindAllStringSubmatch(line, -1) {
		word := match[0]
		option := match[1]
		quotedPath := match[2] // empty for a plain word, so that Unquote fails

		if path, err := strconv.Unquote(quotedPath); err == nil {
			word = option + path
		}
		words = append(words, word)
	}
	return words
}

// applySavedEntry configures r from one line of the server list at path. Its errors never show a password. words are
// the fields after the server's name, such as:
//
//	https://10.0.0.5:1978 user=ops password-file=prod.password ca=prod-ca.pem
func (r *Server) applySavedEntry(path string, words []string) error {
	if len(words) == 0 {
		return errors.New("the address is missing")
	}

	addresses, rest := cutAddresses(words)
	if !strings.Contains(splitList(addresses)[0], "://") {
		return errNotURL
	}
	if err := r.setAdmin(addresses); err != nil {
		return err
	}

	// The entry replaces any earlier login and CA, even if it names none.
	r.login = ""
	r.adminCA = ""

	options, err := parseEntryOptions(rest)
	if err != nil {
		return err
	}
	if ca := options["ca"]; ca != "" {
		r.adminCA = resolveRelative(path, ca)
	}

	return r.setLogin(path, options)
}

// cutAddresses splits one or more words into the list of addresses at their start, which may have spaces around its
// commas, and the rest.
func cutAddresses(words []string) (list string, rest []string) {
	list, rest = words[0], words[1:]
	for len(rest) > 0 {
		atComma := strings.HasSuffix(list, ",") || strings.HasPrefix(rest[0], ",")
		isOptionOrComment := strings.ContainsAny(rest[0], "=#")
		if !atComma || isOptionOrComment {
			break
		}

		list += rest[0]
		rest = rest[1:]
	}
	return list, rest
}

// parseEntryOptions parses the KEY=VALUE words that follow a saved server's address, up to any comment.
func parseEntryOptions(words []string) (map[string]string, error) {
	knownKeys := []string{"user", "password", "password-file", "token", "token-file", "ca"}

	options := make(map[string]string)
	for _, word := range words {
		if strings.HasPrefix(word, "#") {
			break
		}

		key, value, ok := strings.Cut(word, "=")
		if !ok || !slices.Contains(knownKeys, key) {
			return nil, errors.New("only user=, password=, password-file=, token=, token-file= and ca= may follow the address")
		}
		options[key] = value
	}
	return options, nil
}

// setLogin sets r's credentials from the options of an entry in the server list at path. A token overrides a password.
func (r *Server) setLogin(path string, options map[string]string) error {
	password, passwordErr := readEntrySecret(path, options, "password")
	token, tokenErr := readEntrySecret(path, options, "token")
	if err := errors.Join(passwordErr, tokenErr); err != nil {
		return err
	}

	user := options["user"]
	switch {
	case token != "":
		r.login = "Bearer " + token
	case user != "" && password != "":
		r.login = "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
	case user != "" || password != "":
		return errors.New("user= and a password must be given together")
	}
	return nil
}

// readEntrySecret returns a saved server's secret of the given kind, "password" or "token", or "" if it has none. The secret
// is either inline in the list at path, or the first line of the file that the option KIND-file names. It is an error
// if other users have access to the file that contains the secret.
func readEntrySecret(path string, options map[string]string, kind string) (string, error) {
	if value := options[kind]; value != "" {
		return value, checkPrivate(path)
	}

	file := options[kind+"-file"]
	if file == "" {
		return "", nil
	}

	file = resolveRelative(path, file)
	content, err := textfile.ReadBytes(file, textfile.MaxSize)
	if err != nil {
		return "", err
	}

	secret := textfile.FirstLine(textfile.Decode(content))
	return string(secret), checkPrivate(file)
}

// checkPrivate returns an error if file grants any permission to its group or to others.
func checkPrivate(file string) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}

	const groupAndOthers = 0o077
	if info.Mode().Perm()&groupAndOthers != 0 {
		reason := errors.New("it contains a password and is readable by other users: run chmod 600 " + shell.Quote(file))
		return &fs.PathError{Op: "read", Path: file, Err: reason}
	}
	return nil
}

// resolveRelative resolves file relative to the directory that contains path.
func resolveRelative(path, file string) string {
	if filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(filepath.Dir(path), file)
}
