package access

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"golang.org/x/crypto/bcrypt"

	"qserver/internal/textfile"
)

// The auth file has one line per user, NAME:HASH or NAME:HASH:PERMISSIONS. Empty lines and lines that begin with #
// are skipped. HASH is the bcrypt hash of a password, or tokenMark followed by the base64 SHA-256 of a token. A
// token is too long and random to be guessed, so it needs no slow hash.
const (
	tokenMark  = "{SHA256}"
	revokeMark = "!" // before a hash: connections that have logged in with another password or token are closed

	maxName     = 250 // bytes
	MaxPassword = 72  // bytes; bcrypt ignores the rest
	maxCost     = 14  // of bcrypt: about a second of CPU
)

// File is a parsed auth file. It is immutable.
type File struct {
	text        string
	accounts    map[string]*account
	tokens      map[[sha256.Size]byte]*account
	highestCost int // the highest of all bcrypt hashes: each wrong login takes as long as that one
}

// account is a line of the file.
type account struct {
	User
	revokesOldLogins bool // see revokeMark
	isToken          bool // hash is that of a token
}

// ParseFile parses the text of an auth file. Errors begin with path:line. They quote nothing from the line except
// the user name, because it may contain a password by mistake.
func ParseFile(path string, text []byte) (*File, error) {
	file := &File{
		text:     string(textfile.DecodeLines(text)),
		accounts: make(map[string]*account),
		tokens:   make(map[[sha256.Size]byte]*account),
	}

	lineNumber := 0
	for line := range strings.Lines(file.text) {
		lineNumber++
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		if err := file.addUser(line); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, lineNumber, err)
		}
	}

	return file, nil
}

// addUser parses a line of the auth file, NAME:HASH or NAME:HASH:PERMISSIONS, and adds its user to f.
func (f *File) addUser(line string) (err error) {
	name, rest, _ := strings.Cut(line, ":")
	if err := CheckName(name); err != nil {
		return err
	}

	hash, permissions, restricted := strings.Cut(rest, ":")
	user := &account{Name: name}
	if err := f.addCredential(user, hash); err != nil {
		return err
	}

	if restricted {
		if user.Permissions, err = Parse(permissions); err != nil {
			return errors.New("expected permissions after the second colon, as space-separated VERBS=QUEUES," +
				" such as put,see=mail.*; the verbs are put, take, count, see, maintain, manage and all")
		}
	}

	if f.accounts[name] != nil {
		return fmt.Errorf("user %s is listed twice", name)
	}
	f.accounts[name] = user
	return nil
}

// addCredential parses the HASH field of user's line. It is that of a token if it starts with {SHA256}, and otherwise
// that of a password. A ! before it revokes the logins that used other credentials.
func (f *File) addCredential(user *account, field string) error {
	user.hash, user.revokesOldLogins = strings.CutPrefix(field, revokeMark)
	if sum, isToken := strings.CutPrefix(user.hash, tokenMark); isToken {
		return f.addToken(user, sum)
	}
	return f.checkHashAndNoteCost(user.hash)
}

// addToken registers user as the owner of the token whose SHA-256 is base64Sum. Users cannot share a token.
func (f *File) addToken(user *account, base64Sum string) error {
	sum, err := base64.StdEncoding.Strict().DecodeString(base64Sum)
	if err != nil || len(sum) != sha256.Size {
		return errors.New("behind " + tokenMark +
			" there must be the base64 SHA-256 of a token, as written by qserver passwd -token")
	}

	key := [sha256.Size]byte(sum)
	if other := f.tokens[key]; other != nil {
		return fmt.Errorf("users %s and %s have the same token", other.Name, user.Name)
	}

	f.tokens[key] = user
	user.isToken = true
	return nil
}

// checkHashAndNoteCost validates a bcrypt hash, and raises f.highestCost to its cost. A hash has a header with the
// version and cost, such as "$2y$10$", followed by the salt and digest in base64.
func (f *File) checkHashAndNoteCost(hash string) error {
	const (
		alphabet   = "./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
		hashLen    = 60
		versionLen = len("$2y")
		headerLen  = len("$2y$10$")
	)
	hasBcryptLayout := len(hash) == hashLen && hash[versionLen] == '$'
	wellFormed := hasBcryptLayout && strings.Trim(hash[headerLen:], alphabet) == ""

	cost, err := bcrypt.Cost([]byte(hash))
	if err != nil || !wellFormed {
		return errors.New(
			"expected a colon and a bcrypt hash after the name, as written by qserver passwd or htpasswd -B")
	}
	if cost > maxCost {
		return fmt.Errorf("a bcrypt hash of cost %d takes too long to check: use a cost of at most %d", cost, maxCost)
	}

	f.highestCost = max(f.highestCost, cost)
	return nil
}

// CheckName returns an error if name is not a valid user name.
func CheckName(name string) error {
	if name == Secret {
		return fmt.Errorf("the user name %s is reserved for clients that authenticate with the server's secret", name)
	}

	isForbidden := func(char rune) bool {
		return char == ':' || unicode.IsSpace(char) || unicode.IsControl(char)
	}
	badLength := name == "" || len(name) > maxName
	looksLikeComment := strings.HasPrefix(name, "#")

	if badLength || looksLikeComment || strings.ContainsFunc(name, isForbidden) {
		return fmt.Errorf(
			"expected a user name of 1 to %d bytes, without spaces, colons, control characters or a leading #", maxName)
	}
	return nil
}

// Has reports whether the file has a user of that name.
func (f *File) Has(name string) bool { return f.accounts[name] != nil }

// Permissions returns those that the file lists for a user, or nil if it lists none.
func (f *File) Permissions(name string) *Permissions {
	if user := f.accounts[name]; user != nil {
		return user.Permissions
	}
	return nil
}

// Len returns the number of users.
func (f *File) Len() int { return len(f.accounts) }

// MatchingHash returns the user's hash if it is that of password, and otherwise "". It is as slow as a login.
func (f *File) MatchingHash(name string, password []byte) string {
	user := f.accounts[name]
	if user == nil || user.isToken || !matchesHash([]byte(user.hash), string(password)) {
		return ""
	}
	return user.hash
}

// Change describes an update to a user, for File.Set.
type Change struct {
	Hash        string       // from HashPassword, MatchingHash or NewToken; "" keeps the current hash
	Close       bool         // with Hash: connections that have logged in with another password or token are closed
	Permissions *Permissions // nil keeps the current permissions
}

// Set returns the file's text with a user changed or added. If change has no hash or no permissions, the user keeps the
// current ones. Other lines stay as they are.
//
// A user's line is NAME:[!]HASH[:PERMISSIONS]. The "!" is revokeMark, which change.Close requests. It makes the server
// close the connections that logged in with the user's earlier password or token.
func (f *File) Set(name string, change Change) []byte {
	old := f.accounts[name]

	hash := change.Hash
	revokesOldLogins := change.Close
	if old != nil && (hash == "" || hash == old.hash) {
		hash = old.hash
		revokesOldLogins = revokesOldLogins || old.revokesOldLogins
	}
	if revokesOldLogins {
		hash = revokeMark + hash
	}

	permissions := change.Permissions
	if permissions == nil && old != nil {
		permissions = old.Permissions
	}

	line := name + ":" + hash
	if permissions != nil {
		line += ":" + permissions.String()
	}
	return f.replaceLine(name, line+"\n")
}

// Remove returns the file's text without a user.
func (f *File) Remove(name string) []byte { return f.replaceLine(name, "") }

// replaceLine returns the file's text with the user's line replaced, or removed if replacement is empty. A new user's
// line is appended.
func (f *File) replaceLine(name, replacement string) []byte {
	var buf bytes.Buffer
	for line := range strings.Lines(f.text) {
		lineUser, _, _ := strings.Cut(strings.TrimSpace(line), ":")
		if lineUser == name {
			buf.WriteString(replacement)
			replacement = "" // so that it is not appended below
		} else {
			buf.WriteString(strings.TrimSuffix(line, "\n") + "\n") // the last line may lack its newline
		}
	}

	buf.WriteString(replacement)
	return buf.Bytes()
}

// HashPassword returns the hash of a password of 1 to MaxPassword bytes, for Change.
func HashPassword(password []byte) (string, error) {
	hash, err := bcrypt.GenerateFromPassword(password, bcrypt.DefaultCost)
	return string(hash), err
}

// NewToken makes a token, and its hash for Change.
func NewToken() (token, hash string) {
	token = rand.Text()
	sum := sha256.Sum256([]byte(token))
	hash = tokenMark + base64.StdEncoding.EncodeToString(sum[:])
	return token, hash
}
