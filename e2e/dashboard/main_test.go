//go:build e2e

package dashboard

import (
	"testing"

	"qserver/internal/testsupport/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
