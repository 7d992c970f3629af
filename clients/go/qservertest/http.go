//go:build unix

package qservertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// httpClient has its own transport, because tests often replace the default one.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitLimit}

// listing is a list of the HTTP API, or a page of one.
type listing struct {
	Messages []message
	Batches  []batch
	Next     string
}

type message struct {
	ID   uint64
	Size int
	Body []byte `json:"body_base64"`

	Group, Key string
	Due        time.Time
}

type batch struct {
	State, Refusal    string
	Pending, Stopping int
	Canceled          bool
}

// isFinishing reports whether the server is about to change the batch without a further request.
func (b batch) isFinishing() bool {
	if b.Pending > 0 {
		return b.Canceled && b.Pending > b.Stopping
	}
	return b.State != "open" && b.Refusal == ""
}

// list joins all pages of a list.
func (s *Server) list(ctx context.Context, path string) (all listing, err error) {
	for path != "" && err == nil {
		var page listing
		err = s.requestJSON(ctx, path, "", &page)
		all.Messages = append(all.Messages, page.Messages...)
		all.Batches = append(all.Batches, page.Batches...)
		path = page.Next
	}
	return all, err
}

// requestJSON leaves result unchanged for a queue that does not exist.
func (s *Server) requestJSON(ctx context.Context, path, body string, result any) error {
	reply, err := s.request(ctx, path, body)
	if reply == nil || err != nil {
		return err
	}
	return json.Unmarshal(reply, result)
}

// request posts body or, if that is empty, gets path. It returns nil for a queue or message that does not exist.
func (s *Server) request(ctx context.Context, path, body string) ([]byte, error) {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+s.Admin+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")

	response, err := httpClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	reply, err := io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusNotFound:
		return nil, nil
	case response.StatusCode >= 300:
		return nil, fmt.Errorf("the test server refused %s: %s", path, reply)
	}
	return reply, err
}
