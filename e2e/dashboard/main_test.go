//go:build e2e

package dashboard

import (
	"testing"

	"qserver/e2e/support/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
