package server

import (
	"net"
	"regexp"
	"strings"
	"testing"

	"qserver/cmd/qserver/config"
)

func TestPortWarnings(t *testing.T) {
	hosts := map[string]string{"q1": "127.0.1.1", "q2": "192.0.2.2", "localhost": "::1", "App.Localhost": "::1", "127.0.0.1": "127.0.0.1"}
	resolve := func(flag, text string) endpoint {
		host, _, _ := net.SplitHostPort(text)
		return endpoint{flag, text, &net.TCPAddr{IP: net.ParseIP(hosts[host])}}
	}

	const public = "-auth-file users -listen :1 -admin q2:2"
	const certified = public + " -tls-cert cert -tls-key key"
	for args, want := range map[string]string{
		"-auth-file users":                           "",
		"-listen localhost:1 -admin App.Localhost:2": "",
		"-listen q2:1 -admin :2":                     "",
		"-listen q1:1":                               "-listen q1:1 resolves to the loopback address 127.0.1.1.*",
		"-admin q1:1":                                "-admin q1:1 resolves to the loopback .*",
		public:                                       "passwords .* -listen .*\npasswords .* -admin .*",
		certified:                                    "",
		certified + " -tls-ports listen":             "passwords .* -admin .*-tls-ports auto.",
		certified + " -tls-ports admin":              "passwords .* -listen .*",
		certified + " -tls-ports both":               "",
	} {
		c, err := config.Parse(strings.Fields(args), nil)
		if err != nil {
			t.Fatal(err)
		}
		s := Server{config: c, listenEndpoint: resolve("listen", c.Listen), adminEndpoint: resolve("admin", c.Admin)}
		if got := strings.Join(s.PortWarnings(), "\n"); !regexp.MustCompile("^" + want + "$").MatchString(got) {
			t.Errorf("%s: got %q, want a match of %q", args, got, want)
		}
	}
}
