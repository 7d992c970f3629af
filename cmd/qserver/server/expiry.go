package server

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// expiryNotice is how long before its expiry a certificate is reported.
const expiryNotice = 14 * 24 * time.Hour

// expiry is the certificate that expires first among those loaded from a file.
type expiry struct {
	flag, file string
	*x509.Certificate
}

// expiries returns the first certificate to expire in each of the configured files.
func (g *credentials) expiries() (all []expiry) {
	if c := g.certificates; c != nil {
		all = slices.Clone(c.current.Load().expiries)
		if cas := c.clientCAs.Load(); cas != nil {
			all = append(all, cas.expiry)
		}
	}
	if p := g.peerCAs; p != nil {
		all = append(all, expiry{"admin-ca", p.File, p.FirstToExpire()})
	}
	return slices.DeleteFunc(all, func(e expiry) bool { return e.Certificate == nil })
}

// expiring returns the certificates that have expired, or will within expiryNotice.
func (g *credentials) expiring() []expiry {
	return slices.DeleteFunc(g.expiries(), func(e expiry) bool { return time.Until(e.NotAfter) >= expiryNotice })
}

func (g *credentials) expiryByFlag() map[string]time.Time {
	times := make(map[string]time.Time)
	for _, e := range g.expiries() {
		times[e.flag] = e.NotAfter
	}
	return times
}

func (g *credentials) warnings() (all []string) {
	for _, e := range g.expiring() {
		verb := "expires"
		if time.Now().After(e.NotAfter) {
			verb = "expired"
		}
		all = append(all, fmt.Sprintf("the certificate %q in -%s %s %s at %s: replace it and send SIGHUP",
			e.Subject, e.flag, e.file, verb, e.NotAfter.UTC().Format(time.RFC3339)))
	}
	return all
}

func (s *Server) warnOfExpiry() {
	for _, e := range s.credentials.expiring() {
		s.log.Warn("the certificate expires soon or has expired", "file", e.file, "ends", e.NotAfter, "subject", e.Subject.String())
	}
}

// watchExpiry repeats the startup warning about expiring certificates every hour, until ctx is canceled.
func (s *Server) watchExpiry(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Hour):
			s.warnOfExpiry()
		}
	}
}
