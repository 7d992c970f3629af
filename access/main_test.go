package access_test

import (
	"testing"

	"qserver/internal/testsupport/testmode"
)

func TestMain(m *testing.M) {
	testmode.SerializeTimers()
	m.Run()
}
