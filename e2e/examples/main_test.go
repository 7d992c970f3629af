//go:build e2e

package examples

import (
	"testing"

	"qserver/e2e/support/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
