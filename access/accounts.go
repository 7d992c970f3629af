package access

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/bcrypt"

	"qserver/internal/shell"
	"qserver/internal/textfile"
)

// User is an authenticated client's identity and permissions.
type User struct {
	Name        string
	Permissions *Permissions

	hash       string       // of the password or token with which it logged in
	usage      *usageRecord // nil unless it came from Accounts
	credential *credential  // likewise
}

// Secret is the Name of a client that has no account and authenticated with the server's secret.
const Secret = "(secret)"

// Account reports whether u has an account, as opposed to being anonymous or using the server's secret.
func (u User) Account() bool { return u.Name != "" && u.Name != Secret }

// ErrWrongLogin is returned by Login for a wrong password or an unknown user.
var ErrWrongLogin = errors.New("wrong user or password")

// Accounts holds the users of an auth file. It is safe for concurrent use.
type Accounts struct {
	path      string
	file      atomic.Pointer[File]
	checker   Checker
	hashSlots chan struct{} // semaphore that limits concurrent password hashing
	key       []byte        // random HMAC key for verifiedLogins

	secretUsage usageRecord // see SecretUser

	mu             sync.Mutex                   // guards verifiedLogins; only Remembers and remember take it
	verifiedLogins map[string][sha256.Size]byte // HMAC of each user's last successful login, so that the next needs no bcrypt
}

// Open reads an auth file. At most half of the cores check passwords at a time.
func Open(path string) (*Accounts, error) {
	halfOfCores := max(1, runtime.GOMAXPROCS(0)/2)
	accounts := &Accounts{
		path:           path,
		hashSlots:      make(chan struct{}, halfOfCores),
		key:            make([]byte, sha256.Size),
		verifiedLogins: make(map[string][sha256.Size]byte),
	}
	accounts.checker.Passwords = passwords{Accounts: accounts}
	accounts.secretUsage.since = time.Now()
	rand.Read(accounts.key)

	return accounts, accounts.Reload()
}

// Reload reads the file again. After an error the old accounts stay in use.
func (a *Accounts) Reload() error {
	text, err := textfile.ReadBytes(a.path, textfile.MaxListSize)
	if err != nil {
		return err
	}
	return a.Load(text)
}

// Load is like Reload, but takes the file's content. Calls must not overlap.
func (a *Accounts) Load(text []byte) error {
	file, err := ParseFile(a.path, text)
	if err != nil {
		return err
	}
	if len(file.accounts) == 0 {
		return fmt.Errorf("%s: the file has no users, so nobody could log in; add one with: qserver passwd %s USER",
			a.path, shell.Quote(a.path))
	}

	file.inheritUsage(a.file.Load())
	file.describeCredentials(a.file.Load())
	a.file.Store(file)
	return nil
}

// Text returns the content of the auth file that is in use.
func (a *Accounts) Text() []byte { return []byte(a.file.Load().text) }

// Path returns the path of the auth file.
func (a *Accounts) Path() string { return a.path }

// Len returns the number of users.
func (a *Accounts) Len() int { return len(a.file.Load().accounts) }

// Login authenticates a user by password or token, and may block. It returns ErrWrongLogin for wrong credentials;
// any other error means that they could not be checked. address is the client's address without a port, by which
// Checker throttles guesses.
func (a *Accounts) Login(ctx context.Context, address, name, password string) (User, error) {
	for {
		file := a.file.Load()
		correct, err := a.checker.Check(ctx, address, name, password)
		if err != nil {
			return User{}, err
		}
		if !correct {
			return User{}, ErrWrongLogin
		}

		if file != a.file.Load() {
			continue // the file was reloaded during the check, so check again
		}
		return file.accounts[name].User, nil
	}
}

// Token returns the user to whom a token belongs.
func (a *Accounts) Token(token string) (User, bool) {
	tokenHash := sha256.Sum256([]byte(token))
	owner := a.file.Load().tokens[tokenHash]
	if owner == nil {
		return User{}, false
	}
	return owner.User, true
}

// User looks up a user without checking credentials. It is for clients that another server has authenticated.
func (a *Accounts) User(name string) (User, bool) {
	if found := a.file.Load().accounts[name]; found != nil {
		return found.User, true
	}
	return User{}, false
}

// Renew returns an already authenticated user with its current permissions. It returns false if the login is no
// longer valid: the user was removed, or its password was changed with Change.Close.
func (a *Accounts) Renew(user User) (User, bool) {
	current := a.file.Load().accounts[user.Name]
	if current == nil {
		return User{}, false
	}

	loginRevoked := current.revokesOldLogins && current.hash != user.hash
	if loginRevoked {
		return User{}, false
	}

	user.Permissions = current.Permissions
	return user, true
}

// passwords implements Passwords for Accounts.
type passwords struct{ *Accounts }

// Remembers reports whether password is the user's token, or matches the user's last successful login.
func (a passwords) Remembers(name, password string) bool {
	file := a.file.Load()
	user := file.accounts[name]
	if user == nil {
		return false
	}

	if user.isToken {
		tokenHash := sha256.Sum256([]byte(password))
		return file.tokens[tokenHash] == user
	}

	mac := a.loginMAC(user, password)
	a.mu.Lock()
	defer a.mu.Unlock()
	lastMAC, ok := a.verifiedLogins[name]
	return ok && hmac.Equal(lastMAC[:], mac[:])
}

// Verify reports whether the password is the user's. Hashing is slow, so the semaphore a.hashSlots limits how many
// logins do it at once. Verify returns false if ctx is done while it waits for the semaphore.
func (a passwords) Verify(ctx context.Context, name, password string) bool {
	// After a restart, many clients send the same login at once, and only the first needs a hash. So look among the
	// verified passwords both before and after the wait.
	if a.Remembers(name, password) {
		return true
	}

	select {
	case a.hashSlots <- struct{}{}:
	case <-ctx.Done():
		return false
	}

	start := time.Now()
	correct := false
	defer func() { a.releaseHashSlot(start, correct) }()

	correct = a.Remembers(name, password) || a.checkHash(name, password)
	return correct
}

// releaseHashSlot frees the slot that a login took at start. A wrong login keeps it for twice as long as it took, so
// that a flood of them cannot use all the CPU.
func (a *Accounts) releaseHashSlot(start time.Time, correct bool) {
	if correct {
		<-a.hashSlots
		return
	}

	elapsed := time.Since(start)
	time.AfterFunc(elapsed, func() { <-a.hashSlots })
}

// checkHash compares password with the user's bcrypt hash, and remembers it if it matches. Every failure takes the same
// time.
func (a *Accounts) checkHash(name, password string) bool {
	file := a.file.Load()
	user := file.accounts[name]
	hasPassword := user != nil && !user.isToken
	if !hasPassword || len(password) > MaxPassword {
		// Hash anyway, so that the response time does not reveal whether the user exists.
		matchesHash(dummyHash(file.highestCost), password)
		return false
	}

	hash := []byte(user.hash)
	if matchesHash(hash, password) {
		a.remember(user, password)
		return true
	}

	// All wrong logins must take as long as one hash of the file's highest cost. Each step of the cost doubles the
	// time, so dummy hashes make up the difference. For example, if the user's cost is 10 and the highest is 12, the
	// real hash and dummies of cost 10 and 11 together take as long as one of cost 12.
	userCost, _ := bcrypt.Cost(hash)
	for cost := userCost; cost < file.highestCost; cost++ {
		matchesHash(dummyHash(cost), password)
	}
	return false
}

// dummyHash returns a bcrypt hash of the given cost that matches no password.
func dummyHash(cost int) []byte {
	return fmt.Appendf(nil, "$2a$%02d$7EqJtq98hPqEX7fNZaFWoOhi5CXP4CKnFzWc6oyWJzr1nB9pE8xTe", cost)
}

// matchesHash reports whether password matches a bcrypt hash. Only its first MaxPassword bytes count.
func matchesHash(hash []byte, password string) bool {
	truncated := password[:min(len(password), MaxPassword)]
	err := bcrypt.CompareHashAndPassword(hash, []byte(truncated))
	return err == nil
}

// loginMAC returns a keyed hash of a login, so that it can be recognized later without keeping the password. The
// result depends on the user's stored hash, so it no longer matches after a password change.
func (a *Accounts) loginMAC(user *account, password string) (sum [sha256.Size]byte) {
	mac := hmac.New(sha256.New, a.key)

	// NUL separates the parts. The name and the hash contain none, so the parts can't be confused.
	for _, part := range []string{user.Name, user.hash, password} {
		mac.Write([]byte(part))
		mac.Write([]byte{0})
	}

	mac.Sum(sum[:0])
	return sum
}

// remember records a verified password, so that the user's next login needs no bcrypt.
func (a *Accounts) remember(user *account, password string) {
	mac := a.loginMAC(user, password)

	a.mu.Lock()
	defer a.mu.Unlock()
	a.verifiedLogins[user.Name] = mac
}
