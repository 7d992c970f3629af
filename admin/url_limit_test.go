package admin_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"qserver/admin"
	"qserver/admin/routes"
)

// replySize returns the bytes of a response's body and header values.
func replySize(w *httptest.ResponseRecorder) int {
	size := w.Body.Len()
	for _, values := range w.Header() {
		size += len(strings.Join(values, ""))
	}
	return size
}

// Every route is asked with a long path, query and host.
func TestLongURLWithoutLoginGetsShortReply(t *testing.T) {
	long := strings.Repeat("'", 16_000)
	wildcard := regexp.MustCompile(`\{.*?\}`)
	echoPath := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Write([]byte(r.URL.Path)) })
	store := openStore(t)

	for name, s := range map[string]*admin.Server{
		"with users": {Accounts: users{"boss": "all=*"}, Manual: echoPath},
		"-insecure":  {Public: true, Insecure: true, LoginToChange: true, Manual: echoPath},
	} {
		s.Attach(store)
		defer s.Close()

		for _, route := range routes.Table {
			if s.Insecure && strings.HasPrefix(route.Path, "/api/") {
				continue
			}

			path := wildcard.ReplaceAllString(route.Path, "1")
			for _, address := range []string{
				"localhost" + path + strings.Repeat("/", 16_000),
				"localhost" + path + long,
				"localhost" + path + "?filter=" + long,
				"localhost" + path + "?plain=1&lang=" + long,
				"localhost:" + strings.Repeat("1", 16_000) + path,
			} {
				for _, accept := range []string{"text/html", "*/*"} {
					r := httptest.NewRequestWithContext(t.Context(), route.Methods[0], "http://"+address, nil)
					r.RemoteAddr = "127.0.0.1:9"
					r.Header.Set("Accept", accept)
					w := httptest.NewRecorder()
					s.Handler().ServeHTTP(w, r)

					if size := replySize(w); w.Code < 400 || size > 1000 {
						t.Errorf("%s: %s %.60s…: got %d with %d bytes, want a short error",
							name, r.Method, address, w.Code, size)
					}
				}
			}
		}
	}
}

func TestWhoMaySendLongURL(t *testing.T) {
	withUsers, open := &admin.Server{Accounts: users{"boss": "all=*"}}, &admin.Server{}
	insecure := &admin.Server{Public: true, Insecure: true, LoginToChange: true}
	for _, s := range []*admin.Server{withUsers, open, insecure} {
		s.Attach(openStore(t))
		defer s.Close()
	}

	long := strings.Repeat("x", 16_000)
	for _, tt := range []struct {
		server        *admin.Server
		user, request string
		status        int
	}{
		{withUsers, "boss", "GET /api/v1/queues?filter=" + long, 200},
		{open, "", "GET /api/v1/queues?filter=" + long, 200}, // a local client with full access
		{insecure, "", "GET /api/v1/queues?filter=" + long, 200},
		{open, "", "GET /queues?plain=1&filter=" + long, 414},
		{open, "", "GET /queues?plain=1&filter=" + long[:4000], 200},
		{withUsers, "", "GET /docs" + strings.Repeat("/", 16_000), 404},
	} {
		if w := as(t, tt.server, tt.user, tt.request, ""); w.Code != tt.status {
			t.Errorf("%.40s… as %q: got %d, want %d", tt.request, tt.user, w.Code, tt.status)
		}
	}
}

func TestFailedLoginDropsLongTarget(t *testing.T) {
	s := &admin.Server{Accounts: users{"boss": "all=*"}}
	form := url.Values{"user": {"nobody"}, "next": {strings.Repeat("*", 5000)}}
	w := as(t, s, "", "POST /login", form.Encode(), "Content-Type", "application/x-www-form-urlencoded")

	if got, want := w.Header().Get("Location"), "login?wrong=1&next="; got != want {
		t.Errorf("got a redirect to %.40s… of %d bytes, want %s", got, len(got), want)
	}
}

func TestPlainPageKeepsOnlyKnownLanguage(t *testing.T) {
	s := &admin.Server{}
	s.Attach(openStore(t))
	defer s.Close()

	page := func(lang string) string { return as(t, s, "", "GET /queues?plain=1&lang="+lang, "").Body.String() }
	long := strings.Repeat("'", 4000)
	for _, tt := range []struct{ lang, kept string }{{long, ""}, {"ja" + long, "ja"}, {"en-GB", "en"}} {
		got, want := page(tt.lang), page(tt.kept)
		if got != want || strings.Contains(got, "?lang="+tt.kept) != (tt.kept != "") {
			t.Errorf("lang=%.8s: got %d bytes, want the %d of a page whose links keep %q",
				tt.lang, len(got), len(want), tt.kept)
		}
	}
}
