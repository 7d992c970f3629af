//go:build e2e

package install

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// updateCommands returns the commands of init.md that update the bundle and the nodes, without those for one node.
func updateCommands(t *testing.T, without string) string {
	commands := blockWith(t, filepath.Join(checkout, "docs/init.md"), "-node q1 -update")
	return regexp.MustCompile(`(?m)^ssh (`+without+`) .*\n`).ReplaceAllString(commands, "")
}

// changeWithoutFirstNode revokes the application's password and changes a setting while q1 is down.
func (p *production) changeWithoutFirstNode(t *testing.T) {
	p.checkWorkerNeverExited(t)
	p.lead(t, "q2")
	p.run(t, "q1", "sudo systemctl stop qserver")

	p.run(t, "ops", "cp qserver-setup/app.password revoked.password; cp qserver-setup/bundle old-bundle")
	p.run(t, "ops", blockWith(t, filepath.Join(checkout, "docs/init.md"), "> qserver-setup/app.password"))
	p.run(t, "ops", "echo 'sync: always' >>qserver-setup/settings.yaml")
	contains(t, p.run(t, "ops", updateCommands(t, "q1")), "Updated q2", "Updated q3", "needs a restart")

	// The worker's URL starts with q1, which does not know the new password.
	p.run(t, "q1", "sudo systemctl start qserver")
	p.run(t, "ops", blockWith(t, filepath.Join(checkout, "docs/production.md"), "/etc/qserver/app.env <"))
	p.run(t, "app", "sudo systemctl restart mail@1")
	p.awaitFlow(t)

	p.restart(t, "q3")
	p.restart(t, "q2")

	// While q1 leads, the other nodes are the ones that differ.
	const leadQ2 = "qserver cluster lead q2:7001 -server q2; "
	report := p.await(t, "ops", leadQ2+"qserver cluster -server q1 | grep -A 9 'q1:7001 differs'")
	contains(t, report, "password", "-sync is enqueue, but always on the leader", "-update")
	p.awaitQuery(t, `qserver_node_differs{name="sync"}`)
}

func (p *production) updateFirstNode(t *testing.T) {
	contains(t, p.run(t, "ops", updateCommands(t, "q2|q3")), "Updated q1", "needs a restart")
	if out, err := p.try(t, "ops", "ssh q1 sudo qserver init -node q1 -update <old-bundle"); err == nil {
		t.Errorf("q1 accepted the bundle with the revoked password:\n%s", out)
	}

	// The reload is enough to revoke the password.
	for _, node := range productionNodes {
		const login = `curl -sS -o /dev/null -w '%{http_code}' --cacert qserver-setup/ca.pem -u "app:$(cat revoked.password)"`
		if got := p.run(t, "ops", login+" https://"+node+":1978/api/v1/me"); got != "401" {
			t.Errorf("%s answers the revoked password with %s, want 401", node, got)
		}
	}

	p.restart(t, "q1")
	contains(t, p.run(t, "ops", updateCommands(t, "q2|q3")), "needs no restart")
	p.checkSameSettings(t, "q1")
	p.awaitFlow(t)
}

// refuseLogOutsideSandbox tries a directory that the service's user can write, but the service cannot.
func (p *production) refuseLogOutsideSandbox(t *testing.T) {
	p.run(t, "q1", "sudo install -d -o qserver /srv/logs")
	out := p.run(t, "ops", `mkdir trial; cp -a qserver-setup trial; cd trial
echo 'log: /srv/logs/q.log' >>qserver-setup/settings.yaml
qserver init
ssh q1 sudo qserver init -node q1 -update -dry-run <qserver-setup/bundle || echo "exit status $?"
cd; rm -r trial`)
	contains(t, out, "could not start in the service's sandbox", "/srv/logs", "exit status 78")
}

// restart restarts a node of a healthy cluster, and waits until it has caught up.
func (p *production) restart(t *testing.T, node string) {
	t.Helper()
	p.await(t, node, "sudo qserver cluster")
	p.run(t, node, "sudo systemctl restart qserver")
	p.await(t, node, "sudo qserver cluster")
}

// checkSameSettings checks that a node has the changed setting, and that no node differs from the leader.
func (p *production) checkSameSettings(t *testing.T, node string) {
	t.Helper()
	p.run(t, node, "sudo -u qserver qserver config | grep -E '^sync: +always'")
	p.await(t, node, "sudo qserver cluster >report; cat report; if grep -q differs report; then false; fi")
}

// loseOps leaves only copies of the setup directory and the backups, but spares the producer. Seven copies of the
// oldest backup come last by name and by modification time.
const loseOps = `cp -r /var/backups/qserver backups
sudo rm -r /var/backups/qserver ~/.config/qserver
chmod -R a+rX qserver-setup
set -- backups/*
for n in 1 2 3 4 5 6 7; do cp $1 backups/2999-copy$n.qbak; done`

// rebuild takes a backup, destroys all nodes, and rebuilds them while the producer and the worker keep running.
func (p *production) rebuild(t *testing.T) {
	backedUp := len(strings.Fields(p.run(t, "ops", "cat confirmed")))
	p.run(t, "ops", "sudo systemctl start qserver-backup")
	for _, node := range productionNodes {
		output(t, p.command(t, "destroy", node))
	}

	// Once the producer has started another job, it has listed all that the old cluster confirmed.
	p.run(t, "ops", "rm started")
	output(t, p.command(t, append([]string{"up"}, productionNodes...)...))
	p.lost = strings.Fields(p.await(t, "ops", "test -e started; cat confirmed"))[backedUp:]

	page := filepath.Join(checkout, "docs/backup.md")
	p.run(t, "ops", loseOps)
	p.run(t, "ops", blockWith(t, page, "mv backups/"))

	out := p.run(t, "ops", blockWith(t, page, "init -node q1"))
	contains(t, out, "restored", "leads 3 servers")
	p.checkSameSettings(t, "q2")
	p.awaitFlow(t)
}
