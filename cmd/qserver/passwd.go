package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/term"

	"qserver/access"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/setup"
	"qserver/internal/textfile"
	"qserver/storage/datadir"
)

func passwdCommand() cli.Command {
	return cli.Command{
		Name:  "passwd",
		Usage: "[flags] FILE USER",
		Short: "manage users",
		Help: `Adds USER to FILE or changes the user's password, creating FILE if necessary. On a terminal it
prompts for the password twice; otherwise it reads the first line of standard input. Only a hash
is stored, and it stays if the password is the same. The command prints the user's permissions.
By default, a running server reloads FILE within three seconds.

RIGHTS is a space-separated list of VERBS=QUEUES. A trailing * matches any suffix of a queue name.
  put        enqueue messages
  take       get, delete, touch and fail messages
  count      read statistics for monitoring, but no message content
  see        read messages without reserving them; includes count
  maintain   change settings and recurring jobs, pause, purge, handle dead letters; includes see
  manage     read the audit log; manage=* also allows backups and cluster changes; includes maintain
  all        all of the above

examples:
  qserver passwd users ann
  qserver passwd -rights 'put=mail.* take,see=thumbs' users shop
  qserver passwd -token -rights 'count=*' users monitor
`,
		Run: func(_ context.Context, args, _ []string, stdout, stderr io.Writer) error {
			return passwd(args, os.Stdin, stdout, stderr)
		},
	}
}

// passwdFlags holds the flags of qserver passwd.
type passwdFlags struct {
	token, closeConnections, remove bool
	permissions                     *access.Permissions // nil without -rights
}

// parsePasswdArgs parses and validates the command line of qserver passwd.
func parsePasswdArgs(args []string) (options passwdFlags, path, user string, err error) {
	flags := cli.NewFlags("passwd")
	flags.BoolVar(&options.token, "token", "generate a token instead of a password; it is shown only once")
	flags.BoolVar(&options.closeConnections, "close",
		"on reload, close connections that authenticated with the old password or token. By default, only "+
			"connections of removed users are closed")
	flags.BoolVar(&options.remove, "delete", "remove USER")
	flags.Func("rights", "RIGHTS", "",
		"the user's permissions (default for a new user: full access). For an existing user, -rights alone leaves "+
			"the password or token unchanged",
		func(text string) (err error) { // rejects "", which may be a script's unset variable
			options.permissions, err = access.Parse(text)
			return err
		})

	operands, err := cli.Parse(flags, args, "FILE", "USER")
	if err != nil {
		return options, "", "", err
	}

	path = operands[0]
	user = operands[1]
	if err := access.CheckName(user); err != nil {
		return options, "", "", cli.UsageError("passwd: %w", err)
	}

	onlyRemoves := options == passwdFlags{remove: true}
	if options.remove && !onlyRemoves {
		return options, "", "", cli.UsageError("passwd: -delete cannot be combined with other flags")
	}

	return options, path, user, nil
}

// passwd implements qserver passwd, which adds, changes or removes a user in an auth file.
func passwd(args []string, stdin *os.File, stdout, stderr io.Writer) error {
	options, path, user, err := parsePasswdArgs(args)
	if err != nil {
		return err
	}

	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target // replace the file, not the link to it
	}

	// Ask for the password before updateAuthFile takes its lock, because a prompt may stay open for long.
	change, token, err := options.prepareChange(path, user, stdin, stderr)
	if err != nil {
		return fmt.Errorf("passwd: %w", err)
	}

	outcome, permissions, err := options.updateAuthFile(path, user, change)
	if err != nil {
		return fmt.Errorf("passwd: %w", err)
	}

	if options.closeConnections && outcome == "added" {
		fmt.Fprintf(stderr, "qserver: warning: there was no user %s, so no password was revoked; "+
			"if you mistyped the name, remove the new user with -delete\n", user)
	}

	message := describeOutcome(path, user, outcome)
	if !options.remove {
		message += describePermissions(permissions)
	}
	if token == "" {
		_, err = io.WriteString(stdout, message)
		return err
	}

	// Standard output has the token alone, for scripts.
	fmt.Fprintf(stderr, "%sThe token is shown only once. HTTP clients send it as \"Authorization: Bearer TOKEN\","+
		" memcached clients as the password of %s.\n", message, user)
	_, err = fmt.Fprintln(stdout, token)
	return err
}

// describeOutcome returns a line that says what has happened to user, and when that takes effect.
func describeOutcome(path, user, outcome string) string {
	if outcome == "unchanged" {
		return fmt.Sprintf("user %s unchanged\n", user)
	}
	if steps := setup.StepsAfterEdit(path); steps != "" {
		return fmt.Sprintf("user %s %s; this takes effect only after you %s\n", user, outcome, steps)
	}
	return fmt.Sprintf("user %s %s; by default, a running server reloads %s within three seconds\n", user, outcome, path)
}

// describePermissions returns a line with a user's permissions, which are nil if nobody has chosen any.
func describePermissions(permissions *access.Permissions) string {
	if permissions == nil {
		return "permissions: all=* (full access; limit it with -rights)\n"
	}
	return fmt.Sprintf("permissions: %s\n", permissions)
}

// prepareChange validates the auth file, and builds the change to user that the flags request, which may prompt for a
// password. The change is empty for -delete. token is the newly generated token, or "" without -token.
func (o *passwdFlags) prepareChange(
	path, user string, stdin *os.File, stderr io.Writer,
) (change access.Change, token string, err error) {
	mayCreate := !o.remove
	file, err := readUsers(path, mayCreate)
	if err != nil {
		return access.Change{}, "", err
	}

	if o.remove {
		return access.Change{}, "", nil
	}
	return o.buildChange(file, user, stdin, stderr)
}

// updateAuthFile rereads, changes and replaces the auth file while it holds a lock on the file's directory. outcome is
// "added", "changed", "unchanged" or "removed". permissions are those that the user has afterwards.
func (o *passwdFlags) updateAuthFile(
	path, user string, change access.Change,
) (outcome string, permissions *access.Permissions, err error) {
	// Lock the directory, because the file is replaced and may not exist yet.
	lock, err := lockDirectory(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil, cli.WithCode(cli.ExitCreate, err)
	}
	if err != nil {
		return "", nil, err
	}
	defer lock.Close()

	mayCreate := !o.remove
	file, err := readUsers(path, mayCreate)
	if err != nil {
		return "", nil, err
	}

	text, outcome, err := o.editUsers(file, path, user, change)
	if err != nil {
		return "", nil, err
	}

	permissions = cmp.Or(change.Permissions, file.Permissions(user))
	if outcome == "unchanged" {
		return outcome, permissions, nil
	}

	err = datadir.WriteFile(path, text)
	if errors.Is(err, syscall.EBUSY) {
		err = fmt.Errorf("%w; a file that is mounted alone cannot be replaced, so mount its directory", err)
	}
	return outcome, permissions, err
}

// editUsers adds, changes or removes user, and returns the auth file's new text and a word for what it has done. It
// writes nothing: path only appears in errors.
func (o *passwdFlags) editUsers(
	file *access.File, path, user string, change access.Change,
) (text []byte, outcome string, err error) {
	exists := file.Has(user)
	if !exists && change.Hash == "" { // a new user needs a password or token
		return nil, "", cli.WithCode(cli.ExitNoInput, fmt.Errorf("no user %s in %s", user, path))
	}
	if o.remove && file.Len() == 1 {
		return nil, "", cli.WithCode(cli.ExitConfig, fmt.Errorf("%s is the only user in %s, and a server ignores a file without"+
			" users: add another user first, or revoke the password with -close -token; nothing was changed", user, path))
	}
	if o.remove {
		return file.Remove(user), "removed", nil
	}

	text = file.Set(user, change)
	if len(text) > textfile.MaxListSize { // the server would no longer start
		tooLarge := textfile.TooLargeError{Limit: textfile.MaxListSize}
		return nil, "", cli.WithCode(cli.ExitConfig, fmt.Errorf("%s would be %w", path, tooLarge))
	}

	switch {
	case !exists:
		return text, "added", nil
	case bytes.Equal(text, file.Set(user, access.Change{})):
		return text, "unchanged", nil
	}
	return text, "changed", nil
}

// lockDirectory waits for an exclusive lock on dir. Closing the result releases it.
func lockDirectory(dir string) (io.Closer, error) {
	dirFile, err := os.Open(dir)
	if err != nil {
		return nil, err
	}

	for {
		err := syscall.Flock(int(dirFile.Fd()), syscall.LOCK_EX)
		if err == syscall.EINTR {
			continue // a signal has interrupted the wait
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), dirFile.Close())
		}
		return dirFile, nil
	}
}

// readUsers reads and parses an auth file. It fails if the file is invalid, so that such a file is never rewritten. If
// mayCreate is set, a missing file is treated as empty.
func readUsers(path string, mayCreate bool) (*access.File, error) {
	text, err := textfile.ReadBytes(path, textfile.MaxListSize)
	treatAsEmpty := mayCreate && errors.Is(err, fs.ErrNotExist)
	if err != nil && !treatAsEmpty {
		return nil, cli.WithCode(cli.ExitConfig, err)
	}

	file, err := access.ParseFile(path, text)
	if err != nil {
		return nil, cli.WithCode(cli.ExitConfig, err)
	}
	return file, nil
}

// buildChange builds the change to user that the flags request, and reads a password if one is needed. token is the
// newly generated token, or "" without -token.
func (o *passwdFlags) buildChange(
	file *access.File, user string, stdin *os.File, stderr io.Writer,
) (change access.Change, token string, err error) {
	change.Permissions = o.permissions
	change.Close = o.closeConnections

	if o.token {
		token, change.Hash = access.NewToken()
		return change, token, nil
	}

	onlyPermissions := change.Permissions != nil && !o.closeConnections
	if file.Has(user) && onlyPermissions {
		return change, "", nil // the user keeps the password or token
	}

	password, err := askPassword(stdin, stderr)
	if err != nil {
		return change, "", err
	}

	// A new hash would end the user's sessions, and make the other nodes of a cluster take the password for a revoked one.
	change.Hash = file.MatchingHash(user, password)
	if change.Hash == "" {
		change.Hash, err = access.HashPassword(password)
	} else if o.closeConnections {
		fmt.Fprintf(stderr, "qserver: warning: %s already has this password, so the connections that use it stay open\n", user)
	}
	return change, "", err
}

// askPassword prompts for a password twice if stdin is a terminal, and otherwise reads its first line.
func askPassword(stdin *os.File, stderr io.Writer) ([]byte, error) {
	if !term.IsTerminal(int(stdin.Fd())) {
		return readPasswordLine(stdin)
	}

	ask := func(prompt string) ([]byte, error) {
		fmt.Fprint(stderr, prompt)
		defer fmt.Fprintln(stderr)
		return term.ReadPassword(int(stdin.Fd()))
	}

	password, err := ask("Password: ")
	if err != nil {
		return nil, err
	}
	if err := checkPassword(password); err != nil {
		return nil, err
	}

	repeated, err := ask("Repeat password: ")
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(password, repeated) {
		return nil, cli.UsageError("the passwords do not match; nothing was changed")
	}
	return password, nil
}

// readPasswordLine reads and validates the password on the first line of stdin.
func readPasswordLine(stdin io.Reader) ([]byte, error) {
	const maxInputBytes = 4096
	input := textfile.NewReader(io.LimitReader(stdin, maxInputBytes))
	line, err := bufio.NewReader(input).ReadBytes('\n')
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("standard input: %w", err)
	}

	password := textfile.FirstLine(line)
	if err := checkPassword(password); err != nil {
		return nil, fmt.Errorf("standard input: %w", err)
	}
	return password, nil
}

// checkPassword returns a usage error if a password is empty, is too long or contains a NUL byte.
func checkPassword(password []byte) error {
	validLength := len(password) >= 1 && len(password) <= access.MaxPassword
	hasNUL := bytes.IndexByte(password, 0) >= 0
	if !validLength || hasNUL {
		return cli.UsageError("expected a password of 1 to %d bytes; nothing was changed", access.MaxPassword)
	}
	return nil
}
