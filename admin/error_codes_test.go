package admin_test

import (
	"regexp"
	"strings"
	"testing"
)

var errorCodeFields = regexp.MustCompile(`,"code":"\w+","applied":"(no|partly|unknown)"(,"permission":"[\w,]+")?`)

// withoutCode checks that an error has a code and an outcome, and returns the rest, which older clients read. It returns
// any other body as it is.
func withoutCode(t *testing.T, body string) string {
	t.Helper()
	if strings.HasPrefix(body, `{"error":`) && !errorCodeFields.MatchString(body) {
		t.Errorf("got %s, want the fields code and applied", body)
	}
	return errorCodeFields.ReplaceAllString(body, "")
}
