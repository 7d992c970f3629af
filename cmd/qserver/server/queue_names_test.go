package server

import "testing"

func TestCheckAddressable(t *testing.T) {
	for name, want := range map[string]bool{
		"mail": true, "a/b": true, "cache/purge": true, "jobs/requeue": true, "/a": true, "tenant/7/mail": true,
		"mail/running": true, "mail/retry": true, "mail/cancel": true, "mail/outbox": true,
		"mail/group": true, "mail/key": true, "mail/group_limit=3": true, "a/b/key=c": true, "mail/group=x": false, "a/key=b": false,
		"mail/delay=60": false, "mail/dealy=60": false, "mail/fail": false, "mail/open": false, "{z}": false, "z|#|": false,
	} {
		if err := checkAddressable([]byte(name)); (err == nil) != want {
			t.Errorf("%s: got %v, want accepted = %v", name, err, want)
		}
	}
}
