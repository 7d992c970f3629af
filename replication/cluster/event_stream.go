package cluster

import (
	"context"
	"io"
	"net/http"
	"strings"
)

// endEventStreamOnCancel makes a forwarded event stream end normally when this node cancels the request, as it does at
// a logout. The proxy would abort the client's connection, which is right only for a response that can be incomplete.
func endEventStreamOnCancel(response *http.Response) error {
	contentType := response.Header.Get("Content-Type")
	if strings.HasPrefix(contentType, "text/event-stream") {
		response.Body = eventStream{ReadCloser: response.Body, request: response.Request.Context()}
	}
	return nil
}

type eventStream struct {
	io.ReadCloser
	request context.Context
}

// Read reads from the response's body. Once the request is canceled, it reports any error as a normal end of the
// stream.
func (s eventStream) Read(buf []byte) (int, error) {
	n, err := s.ReadCloser.Read(buf)
	if err != nil && s.request.Err() != nil {
		return n, io.EOF
	}
	return n, err
}
