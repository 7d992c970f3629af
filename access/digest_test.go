package access_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/access"
)

func TestDigestsDependOnMeaning(t *testing.T) {
	digests := func(text string) (users, passwords []byte) {
		hashes := strings.NewReplacer("H1", "$2a$04$"+strings.Repeat("a", 53), "H2", "$2a$04$"+strings.Repeat("b", 53))
		path := filepath.Join(t.TempDir(), "users")
		if err := os.WriteFile(path, []byte(hashes.Replace(text)), 0o600); err != nil {
			t.Fatal(err)
		}

		accounts, err := access.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		return accounts.Digests()
	}

	// A release that changes these digests would report a difference during every upgrade to it.
	const original = "ann:H1\napp:H1:put,see=mail.* take=sms\n"
	users, passwords := digests(original)
	if got, want := fmt.Sprintf("%.4x %.4x", users, passwords), "47e1f178 1d100b1d"; got != want {
		t.Errorf("the digests begin with %s, want %s", got, want)
	}

	for _, tt := range []struct {
		text                     string
		sameUsers, samePasswords bool
	}{
		{"# users\r\n\r\napp:H1:take=sms  see,put=mail.*\r\nann:!H1:all=*", true, true},
		{"ann:H1:put,take,manage=*\napp:H1:put=mail.*,mail.a,mail.b* see,count=mail.* take=sms,sms", true, true},
		{"ann:H1\napp:H2:put,see=mail.* take=sms", true, false},
		{"ann:H1\napp:H1:put,see=mail.* take=sms*", false, true},
		{"ann:H1\napp:H1:put,count=mail.* take=sms", false, true},
		{"ann:H1:put,take,maintain=*\napp:H1:put,see=mail.* take=sms", false, true},
		{"ann:H1", false, false},
	} {
		gotUsers, gotPasswords := digests(tt.text)
		if same := bytes.Equal(gotUsers, users); same != tt.sameUsers {
			t.Errorf("%q has the same users: got %v, want %v", tt.text, same, tt.sameUsers)
		}
		if same := bytes.Equal(gotPasswords, passwords); same != tt.samePasswords {
			t.Errorf("%q has the same passwords: got %v, want %v", tt.text, same, tt.samePasswords)
		}
	}
}
