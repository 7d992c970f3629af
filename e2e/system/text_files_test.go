//go:build e2e

package system

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"

	"qserver/e2e/support/harness"
)

var windowsEncodings = map[string]encoding.Encoding{
	"UTF-8":    unicode.UTF8BOM,
	"UTF-16LE": unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
	"UTF-16BE": unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
}

// windowsText returns text with a byte order mark and CRLF.
func windowsText(t *testing.T, e encoding.Encoding, text string) string {
	t.Helper()
	text, err := e.NewEncoder().String(strings.ReplaceAll(text, "\n", "\r\n"))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func TestFilesSavedOnWindows(t *testing.T) {
	for name, e := range windowsEncodings {
		t.Run(name, func(t *testing.T) {
			t.Setenv("HOME", t.TempDir())
			t.Setenv("XDG_CONFIG_HOME", t.TempDir())
			dir, _ := os.UserConfigDir()
			dir = filepath.Join(dir, "qserver")
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			save := func(name, text string) string {
				path := filepath.Join(dir, name)
				if err := os.WriteFile(path, []byte(windowsText(t, e, text)), 0o600); err != nil {
					t.Fatal(err)
				}
				return path
			}
			convert := func(path string) string {
				text, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				return save(filepath.Base(path), string(text))
			}
			users := filepath.Join(dir, "users")
			harness.PipeTo(t, windowsText(t, e, "pässword\n"), "passwd", users, "ann")
			save("password", "pässword\n")
			save("token", harness.MustRun(t, "passwd", "-token", convert(users), "bot"))
			authority := harness.NewAuthority(t, dir, "ca")
			cert, key := authority.Issue(t, dir, "server", 1)
			ca, secret := convert(authority.File), save("secret", "0123456789abcdef\n")
			n := harness.StartNode(t, "-admin", harness.FreeAddress(t), "-auth-file", convert(users), "-repl-secret-file", secret,
				"-tls-cert", convert(cert), "-tls-key", convert(key), "-tls-ports", "admin")
			save("servers", fmt.Sprintf("ann https://%s ca=%s user=ann password-file=password\nbot https://%[1]s ca=%s token-file=token # deploys\n",
				n.HTTP, filepath.Base(ca)))

			if out := harness.MustRun(t, "apply", "-server", "ann", "-yes", save("settings", "queues:\n  q:\n    lease: 1m\n")); !strings.Contains(out, "1 setting changed") {
				t.Errorf("apply printed %q", out)
			}
			harness.PipeTo(t, windowsText(t, e, "ä\n\nb"), "put", "-server", "bot", "q", "-lines")
			if err := os.WriteFile(secret, []byte("0123456789abcdef"), 0o600); err != nil {
				t.Fatal(err)
			}
			if out := harness.MustRun(t, "take", "q", "-n", "1_000", "-admin", n.HTTP, "-admin-ca", ca, "-repl-secret-file", secret); out != "ä\n\nb\n" {
				t.Errorf("the queue has %q", out)
			}
			raw := windowsText(t, e, "a\nb")
			harness.PipeTo(t, raw, "put", "-server", "bot", "q", "-lines", "-raw")
			if out := harness.MustRun(t, "take", "q", "-n", "9", "-server", "bot"); out != raw+"\n" {
				t.Errorf("with -raw the queue has %q, want %q", out, raw)
			}
		})
	}
}

func TestJSONAsPeopleWriteIt(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "-admin", harness.FreeAddress(t))
	for _, tt := range []struct{ path, body, want string }{
		{"queues/q/messages", "\ufeff" + `{"body": "a", "delay": "1 h", "ttl": "7d"}`, `"ids":[1]`},
		{"marks", windowsText(t, windowsEncodings["UTF-16LE"], `{"text": "é"}`), `"é"`},
		{"marks", `[]`, `expected an object, got array`},
		{"queues/q/messages", `{"body": {}}`, `field \"body\": expected a string, got object`},
		{"queues/q/messages", `{"body": "a", "flags": -1}`, `field \"flags\": expected an integer from 0 to 4294967295, got number -1`},
		{"queues/q/messages", `{"body_base64": "?"}`, `body_base64: illegal base64`},
		{"queues/q/ack", `{"receipts": 1}`, `field \"receipts\": expected an array, got number`},
	} {
		response, err := http.Post("http://"+n.HTTP+"/api/v1/"+tt.path, "application/json", strings.NewReader(tt.body))
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil || !strings.Contains(string(got), tt.want) {
			t.Errorf("%q: got %s, %v, want %s", tt.body, got, err, tt.want)
		}
	}
}
