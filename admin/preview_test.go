package admin_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
	"qserver/admin"
	"qserver/admin/api"
	"qserver/internal/apitypes"
	"qserver/storage"
)

func TestSearchesReportMatchesAndUnreadBodies(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": "ann", "trace": "t1"}`)
		s.call("POST", "messages", `{"body": "{\"body\": \"cut off"}`)

		const match, unread = `"match":{"text":"ann"}`, `"unread":1`
		s.want("GET messages?search=ann", "", 200, match, unread)
		s.want("GET messages?filter=t1", "", 200, `"match":{"field":"trace","text":"t1"}`)
		s.want("GET count?search=ann", "", 200, unread)
		s.want("GET count?search=ann&state=waiting&preview=true", "", 200, match, unread, `"states":{"delayed":0,"ready":1}`)
		all := ask(s, s.server, "GET", "/api/v1/search?search=ann").Body.String()
		if !strings.Contains(all, match) || !strings.Contains(all, unread) {
			s.Errorf("a search of all queues: got %s, want %s and %s", all, match, unread)
		}
		s.want("POST actions", `{"do": "delete", "state": "ready", "filter": {"search": "ann"}}`, 202, `"left":1`, unread)
	})
}

func TestPreviewByIDsLimitsTheAction(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": ""}`)
		s.call("POST", "messages", `{"body": "", "delay": "1s"}`)
		var count apitypes.Count
		s.get("queues/q/count?id=1,2,3&preview=true&select=true", &count)

		time.Sleep(2 * time.Second)
		s.call("POST", "messages", `{"body": ""}`)
		s.want("POST actions", `{"do": "delete", "state": "ready", "ids": [1,2,3], "selection": "`+count.Selection+`"}`, 202, `"left":1`)
		s.want("GET count", "", 200, `{"count":2}`)
	})
}

func TestPreviewByTimeOfDeath(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.fail(1, "boom", time.Hour)
		s.want("POST actions", `{"do": "bury"}`, 202)
		s.want("GET count?failed_until_ms=1", "", 400, "only to dead")
		s.want("GET count?state=dead&failed_until_ms=1", "", 200, `{"count":0}`)

		var count apitypes.Count
		s.get("queues/q/count?state=dead&failed_until_ms=9000000000000&select=true", &count)
		s.want("POST actions", `{"do": "delete", "filter": {"failed_until_ms": 9000000000000}, "selection": "`+count.Selection+`"}`, 202, `"left":1`)
	})
}

func TestPreviewWithoutPermissionToSeeHasOnlyCounts(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": "ann"}`)
		permissions, err := access.Parse("count=q see=other")
		s.must(err)
		ctx := access.WithUser(s.Context(), access.User{Name: "monitor", Permissions: permissions})
		handler := api.New(api.Options{Store: s.store})
		count := func(query string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/queues/q/count?"+query, nil))
			return w
		}

		const everything = "preview=true&select=true&classes=true"
		if got, want := count(everything).Body.String(), `{"count":1,"states":{"ready":1}}`+"\n"; got != want {
			s.Errorf("%s: got %s, want %s", everything, got, want)
		}
		for _, query := range []string{"search=ann", "filter=a", "class=A", "state=dead&error=e", "group=g", "id=1"} {
			if w := count(query); w.Code != http.StatusForbidden {
				s.Errorf("%s: got %d %s, want 403", query, w.Code, w.Body)
			}
		}
	})
}

// heldPreview is a store whose previews stop halfway, until they receive their outcome.
type heldPreview struct {
	*storage.Store
	outcome chan error
}

func (s heldPreview) PreviewMessages(ctx context.Context, _ []byte, _ storage.MessageState, _ storage.MessageFilter, o storage.PreviewOptions) (storage.Preview, error) {
	o.Progress(5, 10, 3)
	select {
	case err := <-s.outcome:
		return storage.Preview{Count: 7}, err
	case <-ctx.Done():
		return storage.Preview{}, ctx.Err()
	}
}

func TestPreviewProgressThroughFollower(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.call("POST", "messages", `{"body": ""}`)
		serve := func(server *admin.Server) http.RoundTripper {
			port := pipes{make(chan net.Conn)}
			go server.Serve(port)
			s.Cleanup(func() { server.Close() })
			return &http.Transport{DialContext: port.dial, DisableKeepAlives: true}
		}

		outcome := make(chan error)
		leader := &admin.Server{}
		leader.Attach(heldPreview{s.store, outcome})
		proxy := &httputil.ReverseProxy{
			Transport: serve(leader),
			Rewrite:   func(p *httputil.ProxyRequest) { p.SetURL(&url.URL{Scheme: "http", Host: "localhost"}) },
		}
		follower := &http.Client{Transport: serve(&admin.Server{Cluster: &fakeCluster{proxy}})}

		awaitProgress := func() io.ReadCloser {
			const want = `{"progress":{"searched":5,"total":10,"count":3}}` + "\n"
			time.Sleep(time.Second) // the pause between two counts
			response, err := follower.Get("http://localhost/api/v1/queues/q/count?progress=true")
			s.must(err)
			got := make([]byte, len(want))
			if _, err := io.ReadFull(response.Body, got); string(got) != want {
				s.Fatalf("the first line is %s, %v, want %s", got, err, want)
			}
			return response.Body
		}

		for want, result := range map[string]error{
			`{"count":7}`: nil,
			`{"error":"boom","code":"unavailable","applied":"no"}`: errors.New("boom"),
		} {
			body := awaitProgress()
			outcome <- result
			if got, err := io.ReadAll(body); string(got) != want+"\n" {
				s.Errorf("the rest is %s, %v, want %s", got, err, want)
			}
			body.Close()
		}

		awaitProgress().Close()
		synctest.Wait()
		select {
		case outcome <- nil:
			s.Error("the count continues after its client has left")
		default:
		}
	})
}
