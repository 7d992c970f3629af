package admin_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
)

// surfer is a browser with its cookies.
type surfer struct {
	t       *testing.T
	s       *admin.Server
	cookies []*http.Cookie
}

func (b *surfer) ask(method, target string, form url.Values) *http.Response {
	b.t.Helper()
	r := httptest.NewRequest(method, "http://localhost:1978"+target, strings.NewReader(form.Encode()))
	r.RemoteAddr = "127.0.0.1:9"
	r.Header.Set("User-Agent", "Mozilla/5.0")
	if form != nil {
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	for _, c := range b.cookies {
		r.AddCookie(c)
	}
	w := httptest.NewRecorder()
	b.s.Handler().ServeHTTP(w, r)
	if set := w.Result().Cookies(); len(set) > 0 {
		b.cookies = set
	}
	return w.Result()
}

func (b *surfer) login(user, password, next string) (location string) {
	b.t.Helper()
	got := b.ask("POST", "/login", url.Values{"user": {user}, "password": {password}, "next": {next}})
	if got.StatusCode != http.StatusSeeOther {
		b.t.Errorf("login: %s, want 303", got.Status)
	}
	return got.Header.Get("Location")
}

func TestLoginPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		accounts := users{"ann": "see=*", "bob": "see=*"}
		s := &admin.Server{Accounts: accounts}
		defer s.Close()
		b := &surfer{t: t, s: s}
		me := func(want int) {
			t.Helper()
			got := b.ask("GET", "/api/v1/status", nil)
			if got.StatusCode != want {
				t.Errorf("status: got %s, want %d", got.Status, want)
			}
			// With another challenge the browser would ask for the password itself.
			if challenge := got.Header.Get("WWW-Authenticate"); want == 401 && !strings.HasPrefix(challenge, "Cookie") {
				t.Errorf("challenge %q", challenge)
			}
		}
		me(401)
		if got := b.login("ann", "wrong", "queues?filter=a b"); got != "login?wrong=1&next=queues%3Ffilter%3Da+b" || len(b.cookies) > 0 {
			t.Errorf("a wrong password leads to %q, with cookies %v", got, b.cookies)
		}
		if got := b.login("ann", "pw", "queue?name=a%2Fb"); got != "./queue?name=a%2Fb" {
			t.Errorf("a login leads to %q", got)
		}
		if c := b.cookies[0]; !c.HttpOnly || c.SameSite != http.SameSiteStrictMode || c.Secure {
			t.Errorf("the cookie is %v, want HttpOnly and SameSite=Strict without Secure", c)
		}
		if c := b.cookies[0]; len(c.Value) < 26 || c.Name != "qserver1978" {
			t.Errorf("the cookie is %v, want qserver1978 with at least 26 characters", c)
		}
		me(200)

		old := b.cookies
		if got := b.ask("POST", "/logout", nil).Header.Get("Location"); got != "login" || b.cookies[0].MaxAge >= 0 {
			t.Errorf("a logout leads to %q, with cookies %v", got, b.cookies)
		}
		b.cookies = old
		me(401)

		b.login("ann", "pw", "")
		time.Sleep(12*time.Hour - time.Second)
		me(200)
		time.Sleep(2 * time.Second)
		me(401)

		b.login("bob", "pw", "")
		me(200)
		delete(accounts, "bob")
		me(401)
		accounts["bob"] = "see=*"
		me(401) // the session has ended for good

		// The file is read without bob, and then with another bob: nobody has asked for anything in between.
		b.login("bob", "pw", "")
		delete(accounts, "bob")
		s.RenewUsers()
		accounts["bob"] = "all=*"
		me(401)
	})
}

// Who logs out reads no more events, also not on other pages that are open.
func TestLogoutEndsStreams(t *testing.T) {
	st := newStore()
	synctest.Test(t, func(t *testing.T) {
		s := &admin.Server{Accounts: users{"ann": "see=*"}}
		s.Attach(&quietStore{fakeStore: st})
		defer s.Close()
		b := &surfer{t: t, s: s}
		b.login("ann", "pw", "")
		page, ended := *b, make(chan struct{})
		go func() {
			defer close(ended)
			page.ask("GET", "/api/v1/events", nil)
		}()
		synctest.Wait()
		select {
		case <-ended:
			t.Fatal("the stream ended by itself")
		default:
		}
		b.ask("POST", "/logout", nil)
		<-ended
	})
}

// Nobody is sent to another host after a login.
func TestLoginGoesOn(t *testing.T) {
	b := &surfer{t: t, s: &admin.Server{Accounts: users{"ann": "see=*"}}}
	for next, want := range map[string]string{
		"":                       "./",
		"./":                     "./",
		"log":                    "./log",
		"https://evil.example/":  "./",
		"//evil.example/queues":  "./",
		`/\evil.example`:         "./",
		`\\evil.example/queues`:  "./",
		"javascript:alert(1)":    "./",
		"login?next=login":       "./",
		"api/v1/promote":         "./",
		"queues?x=\r\nX-Evil: 1": "./",
	} {
		if got := b.login("ann", "pw", next); got != want {
			t.Errorf("next %q leads to %q, want %q", next, got, want)
		}
	}
}

// Where nobody can log in there is no page for it.
func TestNoLoginPage(t *testing.T) {
	b := &surfer{t: t, s: &admin.Server{}}
	for _, request := range []string{"GET /login", "POST /login", "POST /logout"} {
		method, target, _ := strings.Cut(request, " ")
		if got := b.ask(method, target, nil); got.Header.Get("Location") != "./" || len(b.cookies) > 0 {
			t.Errorf("%s: %s to %q", request, got.Status, got.Header.Get("Location"))
		}
	}
}
