package authority

import (
	"crypto/tls"
	"sync"
	"time"
)

// renewalAge is the age at which a server's certificate is replaced.
const renewalAge = 24 * time.Hour

// Renewer holds a server's certificate, which exists only in memory. It is safe for concurrent use.
//
// It renews the certificate when it is needed, rather than on a timer. Thus the first handshake after a suspension, or
// after the clock was corrected in either direction, already gets a valid one.
type Renewer struct {
	ca    *CA
	names []string

	mu      sync.Mutex
	current *tls.Certificate
	issued  time.Time // by the wall clock
}

// NewRenewer returns a Renewer of a certificate for these host names and IP addresses.
func NewRenewer(ca *CA, names []string) *Renewer {
	return &Renewer{ca: ca, names: names}
}

// Certificate returns a certificate that was issued within a day of now. It does no I/O.
func (r *Renewer) Certificate(now time.Time) (*tls.Certificate, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.current != nil && now.Sub(r.issued).Abs() < renewalAge {
		return r.current, nil
	}

	renewed, err := r.ca.issue(r.names, now)
	if err != nil {
		return nil, err
	}

	r.current = renewed
	r.issued = now.Round(0) // strips the monotonic reading, so that the age follows the wall clock
	return renewed, nil
}
