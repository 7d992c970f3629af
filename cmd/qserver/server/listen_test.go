package server

import (
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
)

// TestPprofGuard shows that profiles stay on the machine unless just that was asked for.
func TestPprofGuard(t *testing.T) {
	for _, tt := range []struct {
		args string
		code int
	}{
		{"-pprof", 0},
		{"-pprof -admin 0.0.0.0:0", cli.ExitRefused},
		{"-pprof -admin 0.0.0.0:0 -insecure", cli.ExitRefused},
		{"-pprof=off -admin 0.0.0.0:0", 0},
		{"-pprof=public -admin 0.0.0.0:0", 0},
	} {
		c, err := config.Parse(strings.Fields(tt.args), nil)
		if err != nil {
			t.Fatal(err)
		}
		e, err := resolve("admin", c.Admin)
		if err == nil {
			err = checkPprofExposure(c, e)
		}
		if got := cli.ExitCode(err); got != tt.code {
			t.Errorf("%s: exit code %d (%v), want %d", tt.args, got, err, tt.code)
		}
	}
}

func TestEndpoint(t *testing.T) {
	withoutDNS(t)
	for _, tt := range []struct {
		text     string
		insecure bool
		code     int
	}{
		{"127.0.0.1:0", false, 0},
		{"127.1.2.3:0", false, 0},
		{"localhost:0", false, 0},
		{"[::1]:0", false, 0},
		{":0", false, cli.ExitRefused},
		{"0.0.0.0:0", false, cli.ExitRefused},
		{"[::]:0", false, cli.ExitRefused},
		{"192.0.2.1:0", false, cli.ExitRefused},
		{"192.0.2.1:0", true, 0},
		{"host.invalid:0", true, cli.ExitUnavailable},
	} {
		e, err := resolve("listen", tt.text)
		if err == nil {
			err = e.checkExposure(tt.insecure)
		}
		if got := cli.ExitCode(err); got != tt.code {
			t.Errorf("%s, insecure %v: exit code %d (%v), want %d", tt.text, tt.insecure, got, err, tt.code)
		}
	}
}
