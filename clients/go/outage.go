package qserver

import "fmt"

// outage follows the temporary errors of one call through all its rounds. If one host refuses the login while another
// is down, the password may be wrong, so the refusal must show whichever host fails first or last.
type outage struct {
	report  func(error) // see Client.onOutage
	begun   bool
	refusal error // the first error that locks the client out
}

// note records a server's error, and reports it if it is the first error or the first refusal.
func (o *outage) note(err error) {
	firstRefusal := o.refusal == nil && locksOut(err)
	if firstRefusal {
		o.refusal = err
	}

	if o.report != nil && (!o.begun || firstRefusal) {
		o.report(err)
	}
	o.begun = true
}

// withRefusal adds the text of any refusal to the call's last error, unless that is one itself.
func (o *outage) withRefusal(last error) error {
	if o.refusal == nil || locksOut(last) {
		return last
	}
	return fmt.Errorf("%w; %v", last, o.refusal)
}
