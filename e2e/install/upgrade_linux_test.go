//go:build e2e

package install

import "testing"

// resetService restores the package's settings, and creates an auth file that they do not use yet.
const resetService = `cd /etc/qserver
cp sample qserver.yaml
rm -f users
qserver passwd -token users ann
chmod 644 users
mkdir -p /etc/systemd/system/qserver.service.d
ln -sf /etc/systemd/system/qserver.service.d/test.conf drop-in
`

// TestUpgradeChecksTheService requires that an upgrade restarts a service only if it can start again.
func TestUpgradeChecksTheService(t *testing.T) {
	t.Parallel()
	h := bootHosts(t, "q1")
	h.run(t, "q1", "sudo dpkg -i qserver.deb; sudo cp /etc/qserver/qserver.yaml /etc/qserver/sample")

	const (
		useUsers   = "echo 'auth-file: users' >>qserver.yaml"
		hideUsers  = "chmod 600 users"
		misspell   = "echo 'memroy: 1GiB' >>qserver.yaml"
		unreadable = "users: permission denied"

		generateConfig = "ExecStartPre=/usr/bin/cp /etc/qserver/qserver.yaml /tmp/q.yaml\n" +
			"ExecStart=\nExecStart=/usr/bin/qserver -config /tmp/q.yaml"
	)
	for _, c := range []struct {
		name          string
		dropIn        string
		before, after string // scripts that run in /etc/qserver before and after the service starts
		refusal       string // empty if the service must restart
	}{
		{name: "unreadable file", before: useUsers, after: hideUsers, refusal: unreadable},
		{name: "flag in a drop-in", after: hideUsers, refusal: unreadable,
			dropIn: "ExecStart=\nExecStart = /usr/bin/qserver -data '/var/lib/qserver/a b' \\\n# comment\n -auth-file /etc/qserver/users"},
		{name: "variable added since the start", after: "echo Environment=QSERVER_SYNC=sometimes >>drop-in", refusal: "sometimes"},
		{name: "file outside the sandbox", after: "cp users /home; echo 'auth-file: /home/users' >>qserver.yaml", refusal: unreadable},
		{name: "stop command", dropIn: "ExecStopPost=/usr/bin/touch /run/qserver/stopped", after: misspell, refusal: "memroy"},
		{name: "unused file", dropIn: "ExecStart=\nExecStart=/usr/bin/qserver -data %S/%N", after: misspell},
		{name: "supplementary group", dropIn: "SupplementaryGroups=www-data", before: useUsers, after: "chgrp www-data users; chmod 640 users"},
		{name: "credential", dropIn: "LoadCredential=users:/etc/qserver/users", after: hideUsers,
			before: "echo 'auth-file: /run/credentials/qserver.service/users' >>qserver.yaml"},
		{name: "configuration in the private /tmp", dropIn: generateConfig},
		{name: "invalid setting beside the private /tmp", dropIn: generateConfig,
			after: "echo Environment=QSERVER_SYNC=sometimes >>drop-in", refusal: "sometimes"},
		{name: "wrapper", dropIn: "ExecStart=\nExecStart=/usr/bin/nice /usr/bin/qserver -data /var/lib/qserver", after: misspell},
		{name: "Kyoto Tycoon's options", dropIn: "ExecStart=\nExecStart=/usr/bin/qserver -host 127.0.0.1 -plex port=11311#opts=fq /var/lib/qserver/q.kct"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h.run(t, "q1", "sudo bash -e <<'END'\n"+resetService+
				"cat >drop-in <<'UNIT'\n[Unit]\nStartLimitIntervalSec=0\n[Service]\n"+c.dropIn+"\nUNIT\n"+
				c.before+"\nsystemctl daemon-reload; systemctl restart qserver; rm -f /run/qserver/stopped\n"+c.after+"\nEND")
			before := h.invocation(t, "q1")

			out := h.run(t, "q1", "sudo /var/lib/dpkg/info/qserver.postinst configure 1.5.0-1")

			restarted := h.invocation(t, "q1") != before
			if want := c.refusal == ""; restarted != want {
				t.Errorf("restarted: %v, want %v; the package printed:\n%s", restarted, want, out)
			}
			if c.refusal != "" {
				contains(t, out, c.refusal, "NOT restarted")
			}

			const leftovers = "sudo find /run -name '*qserver-upgrade*' -type f -o -name stopped; systemctl --failed --no-legend list-units 'qserver*'"
			if got := h.run(t, "q1", leftovers); got != "" {
				t.Errorf("the check left behind:\n%s", got)
			}
		})
	}
}
