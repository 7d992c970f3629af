package server

import (
	"fmt"
	"strings"
)

// PortWarnings describes the settings of the ports that are valid, but probably not intended. Run logs them.
func (s *Server) PortWarnings() (warnings []string) {
	for _, port := range []endpoint{s.listenEndpoint, s.adminEndpoint} {
		if port.loopbackByAccident() {
			warning := fmt.Sprintf("-%s %s resolves to the loopback address %s, so other machines cannot connect:"+
				" use 0.0.0.0 or this machine's IP address, or correct /etc/hosts", port.flag, port.text, port.addr.IP)
			warnings = append(warnings, warning)
		}
	}

	if certs := s.credentials.certificates; certs != nil {
		if defect := certs.current.Load().defect; defect != nil {
			warnings = append(warnings, fmt.Sprintf("-tls-issuer-cert %s: %v", s.config.TLSIssuerCert, defect))
		}
	}

	if s.config.AuthFile == "" {
		return warnings // there are no passwords to protect
	}

	if !s.config.ListenTLS() && !s.listenEndpoint.addr.IP.IsLoopback() {
		warnings = append(warnings, s.unencryptedWarning(s.listenEndpoint))
	}
	if !s.config.AdminTLS() && !s.adminEndpoint.addr.IP.IsLoopback() {
		warnings = append(warnings, s.unencryptedWarning(s.adminEndpoint))
	}
	return warnings
}

// unencryptedWarning returns the warning for a port that receives passwords without TLS. It names the flag that would
// turn TLS on.
func (s *Server) unencryptedWarning(port endpoint) string {
	remedy := "-tls-cert"
	if s.config.ListenTLS() || s.config.AdminTLS() { // only the other port uses the certificate
		remedy = "-tls-ports auto"
	}

	return fmt.Sprintf("passwords are sent unencrypted: -%s is not a loopback address and does not use TLS (%s)",
		port.flag, remedy)
}

// loopbackByAccident reports whether e has an ordinary host name that resolves to loopback, as a machine's own name
// does on Debian. Names such as app.localhost and ip6-loopback are meant to.
func (e endpoint) loopbackByAccident() bool {
	name := strings.ToLower(hostName(e.text))
	if name == "" {
		return false
	}

	intended := strings.Contains(name, "localhost") || strings.Contains(name, "loopback")
	return !intended && e.addr.IP.IsLoopback()
}
