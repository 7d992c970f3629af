package main

import (
	"io"
	"strings"
	"testing"
)

func TestErrorOmitsPasswordOfURL(t *testing.T) {
	const url = "http://bob:s3c@ret@127.0.0.1:0"
	for _, err := range []error{
		run(t.Context(), []string{"queues", "-admin", url}, nil, io.Discard, io.Discard),
		run(t.Context(), []string{"queues"}, []string{"QSERVER_ADMIN=" + url}, io.Discard, io.Discard),
	} {
		var out strings.Builder
		if printError(&out, err); !strings.Contains(out.String(), `"http://bob:xxxxx@127.0.0.1:0"`) {
			t.Errorf("the error for %s is %q, want the URL with xxxxx as its password", url, &out)
		}
	}
}
