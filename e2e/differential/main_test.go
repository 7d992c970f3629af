//go:build e2e

package differential

import (
	"testing"

	"qserver/internal/testsupport/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
