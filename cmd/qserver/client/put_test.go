package client

import (
	"io"
	"strings"
	"testing"
)

func TestPutWarnsThatItIgnoresTheWorkersURL(t *testing.T) {
	const inJob = "QSERVER_JOB_ID=7 QSERVER_URL=qserver://q1"
	for _, tt := range []struct {
		environ, flags string
		want           bool
	}{
		{inJob, "", true},
		{inJob, "-admin q1:1978", false},
		{inJob, "-server q1", false},
		{inJob + " QSERVER_ADMIN=q1:1978", "", false},
		{"QSERVER_JOB_ID=7", "", false},
		{"QSERVER_URL=qserver://q1", "", false},
	} {
		// A body with -lines is a usage error, so no request is sent.
		args := strings.Fields("mail body -lines " + tt.flags)
		var stderr strings.Builder
		put(t.Context(), args, strings.Fields(tt.environ), io.Discard, &stderr)

		if got := strings.Contains(stderr.String(), "QSERVER_URL"); got != tt.want {
			t.Errorf("%s put %s: printed %q, want a warning: %v", tt.environ, tt.flags, stderr.String(), tt.want)
		}
	}
}
