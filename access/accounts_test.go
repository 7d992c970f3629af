package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"
)

// hashed is a password's hash of the least cost, so that tests don't take long.
func hashed(t testing.TB, password string) string {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return string(hash)
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func TestParseFile(t *testing.T) {
	hash, token := hashed(t, "x"), "{SHA256}ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=" // of abc
	apache := "$2y$05$" + hash[7:]                                                        // as htpasswd -B writes it
	const (
		wantHash   = "expected a colon and a bcrypt hash after the name, as written by qserver passwd or htpasswd -B"
		wantToken  = "behind {SHA256} there must be the base64 SHA-256 of a token, as written by qserver passwd -token"
		wantName   = "expected a user name of 1 to 250 bytes, without spaces, colons, control characters or a leading #"
		wantRights = "expected permissions after the second colon, as space-separated VERBS=QUEUES, such as put,see=mail.*;" +
			" the verbs are put, take, count, see, maintain, manage and all"
	)
	for _, tt := range []struct{ text, users, err string }{
		{"", "", ""},
		{"a:" + hash, "a all=*", ""},
		{"# users\n\n  \na:" + hash + "\r\nb:" + apache + "\n", "a all=*, b all=*", ""},
		{"a:" + hash + ":put=mail.* see=*", "a put=mail.* see=*", ""},
		{"a:" + hash + ": put=x:y  see=*\r\n", "a put=x:y see=*", ""},
		{"a:" + token + "\nb:" + hash + ":all=*", "a all=*, b all=*", ""},
		{"a:!" + token + ":put=mail", "a put=mail", ""},
		{"a:" + hash + "\nb:secret\n", "", "f:2: " + wantHash},
		{"secret\n", "", "f:1: " + wantHash},
		{"a:" + hash[:59], "", "f:1: " + wantHash},
		{"a:" + hash[:59] + "!", "", "f:1: " + wantHash},
		{"a:$1$" + hash[4:], "", "f:1: " + wantHash},
		{"a:!!" + hash, "", "f:1: " + wantHash},
		{"a:{SHA}" + token[8:], "", "f:1: " + wantHash},
		{"a:" + token[:51], "", "f:1: " + wantToken},
		{"a:{SHA256}secret", "", "f:1: " + wantToken},
		{"a:" + token + "\nb:" + token, "", "f:2: users a and b have the same token"},
		{"a:" + hash + ":", "", "f:1: " + wantRights},
		{"a:" + hash + ":secret", "", "f:1: " + wantRights},
		{"a:" + hash + ":put=mail secret=x", "", "f:1: " + wantRights},
		{"a:$2a$15$" + hash[7:], "", "f:1: a bcrypt hash of cost 15 takes too long to check: use a cost of at most 14"},
		{"\n:" + hash, "", "f:2: " + wantName},
		{"a b:" + hash, "", "f:1: " + wantName},
		{strings.Repeat("a", 250) + ":" + hash, strings.Repeat("a", 250) + " all=*", ""},
		{strings.Repeat("a", 251) + ":" + hash, "", "f:1: " + wantName},
		{"a:" + hash + "\nb:" + hash + "\na:" + apache, "", "f:3: user a is listed twice"},
	} {
		f, err := ParseFile("f", []byte(tt.text))
		var users []string
		if err == nil {
			for _, name := range slices.Sorted(maps.Keys(f.accounts)) {
				users = append(users, name+" "+f.accounts[name].Permissions.String())
			}
		}
		if got := strings.Join(users, ", "); errText(err) != tt.err || got != tt.users {
			t.Errorf("%.80q: got %q, error %q, want %q, %q", tt.text, got, errText(err), tt.users, tt.err)
		}
		if strings.Contains(errText(err), "secret") {
			t.Errorf("%q: the error shows what may be a password", tt.text)
		}
	}
}

// A user is changed, added and removed; all else in the file stays.
func TestChangeFile(t *testing.T) {
	const one, two = "$2a$04$abcdefghijklmnopqrstuuxtdjUWIK0mNRuJRvVC.5y.vT4Hd4lYy", "{SHA256}ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0="
	permissions, err := Parse("put=mail  see=*")
	if err != nil {
		t.Fatal(err)
	}
	const old = "# by hand\r\n\nann:!" + one + "\nbob:" + one + ":put=x"
	const changed = "# by hand\r\n\n"
	for _, tt := range []struct {
		name   string
		user   string
		change Change
		want   string
	}{
		{"password", "ann", Change{Hash: two}, changed + "ann:" + two + "\nbob:" + one + ":put=x\n"},
		{"password, rights stay", "bob", Change{Hash: two}, changed + "ann:!" + one + "\nbob:" + two + ":put=x\n"},
		{"password that closes", "bob", Change{Hash: two, Close: true}, changed + "ann:!" + one + "\nbob:!" + two + ":put=x\n"},
		{"rights", "ann", Change{Permissions: permissions}, changed + "ann:!" + one + ":put=mail see=*\nbob:" + one + ":put=x\n"},
		{"both", "bob", Change{Hash: two, Permissions: permissions}, changed + "ann:!" + one + "\nbob:" + two + ":put=mail see=*\n"},
		{"new user", "cid", Change{Hash: two, Permissions: permissions}, changed + "ann:!" + one + "\nbob:" + one + ":put=x\ncid:" + two + ":put=mail see=*\n"},
		{"removed", "ann", Change{}, changed + "bob:" + one + ":put=x\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, err := ParseFile("f", []byte(old))
			if err != nil {
				t.Fatal(err)
			}
			got := f.Set(tt.user, tt.change)
			if tt.change == (Change{}) {
				got = f.Remove(tt.user)
			}
			if string(got) != tt.want {
				t.Errorf("got\n%s\nwant\n%s", got, tt.want)
			}
			if _, err := ParseFile("f", got); err != nil {
				t.Errorf("what was written is refused: %v", err)
			}
		})
	}
}

// FuzzParseFile checks that a file that holds still does after a change, with the same users but one.
func FuzzParseFile(f *testing.F) {
	const hash = "$2a$04$abcdefghijklmnopqrstuuxtdjUWIK0mNRuJRvVC.5y.vT4Hd4lYy"
	f.Add("# by hand\n\nann:!"+hash+":put=mail.* see=*\r\nbob:{SHA256}ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=", "ann")
	f.Add("ann:"+hash, "bob")
	f.Fuzz(func(t *testing.T, text, name string) {
		before, err := ParseFile("f", []byte(text))
		if err != nil || CheckName(name) != nil {
			return
		}
		after, err := ParseFile("f", before.Set(name, Change{Hash: hash}))
		if err != nil || !after.Has(name) {
			t.Fatalf("after a change: %v", err)
		}
		for other, a := range before.accounts {
			if b := after.accounts[other]; b == nil || b.Permissions.String() != a.Permissions.String() || other != name && b.hash != a.hash {
				t.Errorf("%s: got %+v, want %+v", other, b, a)
			}
		}
		after, err = ParseFile("f", after.Remove(name))
		if err != nil || after.Has(name) {
			t.Fatalf("after a removal: %v", err)
		}
	})
}

func writeAccounts(t testing.TB, path string, users ...string) {
	t.Helper()
	var text strings.Builder
	for i := 0; i < len(users); i += 2 {
		fmt.Fprintf(&text, "%s:%s\n", users[i], hashed(t, users[i+1]))
	}
	if err := os.WriteFile(path, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestAccounts(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	long := strings.Repeat("l", MaxPassword)
	writeAccounts(t, path, "ann", "secret", "bob", long)
	a, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	check := func(when string, rows map[[2]string]bool) {
		t.Helper()
		for login, want := range rows {
			if want && (passwords{a}).Remembers(login[0], login[1]) && when == "at first" {
				t.Errorf("%s: remembered before the first login", login[0])
			}
			for range 2 {
				got := passwords{a}.Verify(t.Context(), login[0], login[1])
				if remembered := (passwords{a}).Remembers(login[0], login[1]); got != want || remembered != want {
					t.Errorf("%s: %s with %.80q: got %v, remembered %v, want %v", when, login[0], login[1], got, remembered, want)
				}
			}
		}
	}
	check("at first", map[[2]string]bool{
		{"ann", "secret"}: true, {"ann", "Secret"}: false, {"ann", "secret "}: false, {"ann", ""}: false,
		{"bob", long}: true, {"bob", long + "l"}: false, {"bob", "secret"}: false, {"nobody", "secret"}: false, {"", ""}: false,
	})
	if u, ok := a.User("ann"); !ok || u.Name != "ann" {
		t.Errorf("user ann: got %v, %v, want ann, true", u, ok)
	}
	if _, ok := a.User("nobody"); ok {
		t.Error("there is a user whom the file does not have")
	}

	// A changed password is not remembered, an account that is gone is gone, a file that does not hold changes nothing.
	writeAccounts(t, path, "ann", "new", "cid", "secret")
	if err := a.Reload(); err != nil {
		t.Fatal(err)
	}
	after := map[[2]string]bool{{"ann", "secret"}: false, {"ann", "new"}: true, {"bob", long}: false, {"cid", "secret"}: true}
	check("after a change", after)
	if err := os.WriteFile(path, []byte("ann:secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := a.Reload(); !strings.HasPrefix(errText(err), path+":1: ") {
		t.Errorf("got %v, want an error with the place", err)
	}
	check("after a bad file", after)
}

// Users log in, programs show tokens, and the file changes meanwhile.
func TestLogin(t *testing.T) {
	synctest.Test(t, testLogin) // wrong logins take a second
}

func testLogin(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	token, tokenHash := NewToken()
	other, otherHash := NewToken()
	write := func(lines ...string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("ann:"+hashed(t, "secret")+":put=mail", "shop:"+tokenHash+":see=*")
	a, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	login := func(name, password string) (User, error) { return a.Login(t.Context(), "192.0.2.1", name, password) }
	ann, err := login("ann", "secret")
	if err != nil || ann.Name != "ann" || ann.Permissions.String() != "put=mail" {
		t.Fatalf("ann: got %v, %v", ann, err)
	}
	shop, err := login("shop", token)
	if err != nil || shop.Name != "shop" || shop.Permissions.String() != "see=*" {
		t.Fatalf("a token as the password: got %v, %v", shop, err)
	}
	if u, ok := a.Token(token); !ok || u != shop {
		t.Errorf("a token: got %v, %v", u, ok)
	}
	for _, wrong := range []string{"", other, tokenHash, "secret"} {
		if u, ok := a.Token(wrong); ok {
			t.Errorf("the token %q is that of %v", wrong, u)
		}
	}
	for _, wrong := range [][2]string{{"ann", token}, {"shop", other}, {"nobody", token}} {
		if u, err := login(wrong[0], wrong[1]); !errors.Is(err, ErrWrongLogin) {
			t.Errorf("%v: got %v, %v, want %v", wrong, u, err, ErrWrongLogin)
		}
	}

	for _, tt := range []struct {
		name        string
		ann, shop   string // their lines
		permissions string // of ann; "": the login no longer counts
		shopStays   bool
	}{
		{"other rights", hashed(t, "secret") + ":take=mail", tokenHash, "take=mail", true},
		{"a new password and a new token", hashed(t, "new"), otherHash, "all=*", true},
		{"both are to close", "!" + hashed(t, "new"), "!" + otherHash, "", false},
		{"the old token is marked", hashed(t, "new"), "!" + tokenHash, "all=*", true},
	} {
		write("ann:"+tt.ann, "shop:"+tt.shop)
		if err := a.Reload(); err != nil {
			t.Fatal(err)
		}
		u, ok := a.Renew(ann)
		if ok != (tt.permissions != "") || ok && u.Permissions.String() != tt.permissions {
			t.Errorf("%s: ann: got %v, %v, want %q", tt.name, u, ok, tt.permissions)
		}
		if _, ok := a.Renew(shop); ok != tt.shopStays {
			t.Errorf("%s: shop: got %v, want %v", tt.name, ok, tt.shopStays)
		}
	}
	write("ann:" + hashed(t, "new"))
	if err := a.Reload(); err != nil {
		t.Fatal(err)
	}
	if _, ok := a.Renew(shop); ok {
		t.Error("the login of a removed user counts")
	}
	if _, ok := a.Token(token); ok {
		t.Error("the token of a removed user counts")
	}
	write("# nobody")
	if err := a.Reload(); errText(err) != path+": the file has no users, so nobody could log in; add one with: qserver passwd "+path+" USER" {
		t.Errorf("a file without users: got %v", err)
	}
}

// While every core that may check passwords is at work, a login that is remembered goes through, another waits as long as it may.
func TestVerifyIsBounded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "users")
	writeAccounts(t, path, "ann", "secret")
	a, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if !(passwords{a}).Verify(t.Context(), "ann", "secret") {
		t.Fatal("the right password is refused")
	}
	for range cap(a.hashSlots) {
		a.hashSlots <- struct{}{}
	}
	if !(passwords{a}).Remembers("ann", "secret") || (passwords{a}).Remembers("ann", "wrong") || (passwords{a}).Remembers("nobody", "") {
		t.Error("only the right password should be remembered")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if (passwords{a}).Verify(ctx, "ann", "wrong") || ctx.Err() == nil {
		t.Error("a login was checked though no core was free")
	}
	var wg sync.WaitGroup
	for range 5 {
		wg.Go(func() {
			if (passwords{a}).Verify(t.Context(), "ann", "wrong") {
				t.Error("a wrong password is taken")
			}
		})
	}
	for range cap(a.hashSlots) {
		<-a.hashSlots
	}
	wg.Wait()
}

// A login that was verified while this one waited, for its turn or for a core, is not hashed again.
func TestWaitingLoginIsNotHashedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "users")
		writeAccounts(t, path, "ann", "secret")
		a, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		for range cap(a.hashSlots) {
			a.hashSlots <- struct{}{}
		}
		const password = "one that bcrypt would refuse"
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if _, err := a.Login(t.Context(), "192.0.2.1", "ann", password); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		a.remember(a.file.Load().accounts["ann"], password)
		<-a.hashSlots
		wg.Wait()
	})
}
