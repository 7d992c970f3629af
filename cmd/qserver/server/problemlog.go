package server

import (
	"net"
	"slices"
	"strings"

	"qserver/admin/api"
	"qserver/cmd/qserver/internal/wording"
)

// describeProblem words a problem for the log as the CLI does.
func (s *instance) describeProblem(p *api.Problem) (text, command string) {
	words := strings.SplitN(p.Command, " ", 3)
	if address := s.addressForCommands(); address != "" && len(words) > 1 {
		words = slices.Insert(words, 2, "-admin", address)
	}
	return wording.Problem(p), strings.Join(words, " ")
}

// addressForCommands returns the value of -admin with which a command on this machine reaches this server, quoted for a shell. It is ""
// for the default address, and with TLS, where the operator's own configuration has to supply the host name and the CA.
func (s *instance) addressForCommands() string {
	host, port, err := net.SplitHostPort(s.AdminAddr())
	if net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	switch address := net.JoinHostPort(host, port); {
	case err != nil || s.config.AdminTLS() || address == "127.0.0.1:1978":
		return ""
	case strings.Contains(address, "["):
		return "'" + address + "'"
	default:
		return address
	}
}
