package admin_test

import (
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
	"qserver/storage"
)

// slowReads is a store whose reads wait for a checkpoint, for longer than any write timeout of the server.
type slowReads struct{ *storage.Store }

const slowReadTime = 2 * time.Minute

func (s slowReads) States(of []storage.MessageID) (map[storage.MessageID]storage.MessageState, error) {
	time.Sleep(slowReadTime)
	return s.Store.States(of)
}

func (s slowReads) ErrorGroups(name []byte, each func(storage.ErrorGroup)) error {
	time.Sleep(slowReadTime)
	return s.Store.ErrorGroups(name, each)
}

func (s slowReads) Message(name []byte, id uint64, most int) (storage.Message, error) {
	time.Sleep(slowReadTime)
	return s.Store.Message(name, id, most)
}

func TestResponseFollowsALongWaitForTheCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st, err := storage.Open(filepath.Join(t.TempDir(), "data"), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer st.Close()
		s, port := &admin.Server{}, pipes{make(chan net.Conn)}
		s.Attach(slowReads{st})
		go s.Serve(port)
		defer s.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		large := strings.Repeat("x", 100<<10)
		for _, tt := range []struct{ method, path, body, want string }{
			{"POST", "queues/mail/messages", `{"body": "` + large + `"}`, `{"ids":[1]}`},
			{"PUT", "cron/report", `{"line": "@yearly", "queue": "mail", "body": "x"}`, `"report"`},
			{"POST", "cron/report/run", "", `"id"`},
			{"GET", "cron", "", `"state":"ready"`},
			{"GET", "cron/report", "", `"state":"ready"`},
			{"GET", "errors", "", `"errors"`},
			{"GET", "queues/mail/errors", "", `"errors"`},
			{"GET", "queues/mail/messages/1", "", `"id":1`},
			{"GET", "queues/mail/messages/1/body", "", large},
		} {
			r, err := http.NewRequest(tt.method, "http://localhost/api/v1/"+tt.path, strings.NewReader(tt.body))
			if err != nil {
				t.Fatal(err)
			}
			var got []byte
			response, err := client.Do(r)
			if err == nil {
				got, err = io.ReadAll(response.Body)
				response.Body.Close()
			}
			if err != nil || !strings.Contains(string(got), tt.want) {
				t.Errorf("%s %s: got %.200s, %v; want %.20s", tt.method, tt.path, got, err, tt.want)
			}
		}
	})
}

// httputil.ReverseProxy flushes the header of a chunked response before its first Write.
func TestFollowerForwardsALateHeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(slowReadTime)
			w.WriteHeader(http.StatusOK)
			http.NewResponseController(w).Flush()
			io.WriteString(w, "late")
		})
		s, port := &admin.Server{Cluster: &fakeCluster{leader}}, pipes{make(chan net.Conn)}
		go s.Serve(port)
		defer s.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		response, err := client.Get("http://localhost/api/v1/queues/mail/messages")
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if got, err := io.ReadAll(response.Body); string(got) != "late" || err != nil {
			t.Errorf("the response body is %q, %v, want late", got, err)
		}
	})
}
