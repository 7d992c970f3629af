//go:build e2e

package install

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

var productionNodes = []string{"q1", "q2", "q3"}

// production is a reader's progress through docs/production.md.
type production struct {
	hosts
	blocks []harness.CodeBlock // those that have not run yet
	lost   []string            // jobs that were confirmed between the last backup and the loss of all hosts
}

// TestProductionPage runs every command of docs/production.md, unchanged and in order, while a producer enqueues jobs.
// It also monitors, changes and rebuilds the cluster, with the commands of the pages that production.md links to.
func TestProductionPage(t *testing.T) {
	t.Parallel()
	p := &production{
		hosts:  bootHosts(t, "ops", "app", "q1", "q2", "q3"),
		blocks: harness.CodeBlocks(t, filepath.Join(checkout, "docs/production.md")),
	}

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"cluster", p.startCluster},
		{"worker", p.startWorker},
		{"monitoring and backup", p.monitorAndBackUp},
		{"producer", p.startProducer},
		{"undo a purge", p.undoPurge},
		{"renewal", p.renewCertificates},
		{"failed reload", p.failReload},
		{"change without a node", p.changeWithoutFirstNode},
		{"update of that node", p.updateFirstNode},
		{"log outside the sandbox", p.refuseLogOutsideSandbox},
		{"reboot", p.rebootLeader},
		{"before an upgrade", p.prepareUpgrade},
		{"upgrade", p.upgrade},
		{"replacement", p.replaceLeader},
		{"rebuild", p.rebuild},
		{"no job is lost", p.checkJobs},
		{"backup without a node", p.backUpWithoutFirstNode},
		{"restore and import", p.recoverSetAside},
		{"downgrade", p.downgrade},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}

	for _, block := range p.blocks {
		t.Errorf("the commands at production.md:%d did not run", block.Line)
	}
}

// next returns the page's next block, which must contain text.
func (p *production) next(t *testing.T, text string) string {
	t.Helper()
	if len(p.blocks) == 0 {
		t.Fatalf("production.md has no more commands, want some with %q", text)
	}

	block := p.blocks[0]
	p.blocks = p.blocks[1:]
	if !strings.Contains(block.Text, text) {
		t.Fatalf("production.md:%d has\n%swant commands with %q", block.Line, block.Text, text)
	}
	return block.Text
}

// follow runs the page's next block, which must contain text.
func (p *production) follow(t *testing.T, text string) string {
	t.Helper()
	return p.run(t, "ops", p.next(t, text))
}

func (p *production) startCluster(t *testing.T) {
	p.follow(t, "apt-get install")
	p.follow(t, "qserver init q1 q2 q3")
	contains(t, p.follow(t, "qserver cluster"), "leads 3 servers")
}

func (p *production) startWorker(t *testing.T) {
	p.follow(t, "app.env")
	p.follow(t, "mail@.service")
	p.follow(t, "qserver put")
	p.await(t, "app", "sudo journalctl -u mail@1 | grep ann@example.com")

	password := p.run(t, "ops", "cat qserver-setup/app.password")
	visible := p.run(t, "app", "systemctl show mail@1; ps -efww; grep -rs . /etc/qserver || true")
	if strings.Contains(visible, password) {
		t.Errorf("an ordinary user can read the worker's password %s:\n%s", password, visible)
	}
}

func (p *production) monitorAndBackUp(t *testing.T) {
	p.run(t, "ops", blockWith(t, filepath.Join(checkout, "docs/monitoring.md"), "install -y prometheus"))
	p.putInvoices(t, 1, 92) // for undoPurge
	p.follow(t, "qserver-backup.timer")
	contains(t, p.follow(t, "qserver check"), "no problem found")
	contains(t, p.run(t, "ops", "systemctl list-timers qserver-backup.timer"), "03:00:00", "qserver-backup.service")

	p.awaitQuery(t, `sum(up{job="qserver"}) == 3`)
	p.awaitQuery(t, `qserver_queue_messages{queue="mail"}`)
	p.awaitQuery(t, `qserver_last_backup_timestamp_seconds > 0`)
	contains(t, p.run(t, "ops", "curl -fsS http://ops:9090/api/v1/rules"), "QserverBackupsStopped")

	for _, node := range productionNodes {
		p.run(t, node, "sudo qserver backup local.qbak; sudo qserver check local.qbak")
		p.await(t, node, "sudo qserver cluster")
	}
}

// awaitQuery waits until a query of Prometheus has a result.
func (p *production) awaitQuery(t *testing.T, query string) {
	t.Helper()
	p.await(t, "ops", "curl -fsS http://ops:9090/api/v1/query --data-urlencode 'query="+query+"' | grep value")
}

// producer enqueues through each node in turn, and lists the confirmed jobs. Those in the queue backlog have no worker, so they must
// survive until the end.
const producer = `
until [ -e stop ]; do
	for node in q1 q2 q3; do
		for queue in mail backlog; do
			job=$queue-$((++n))
			touch started
			if timeout 5 qserver put $queue $job -server $node; then echo $job >>confirmed; fi
			sleep 0.1
		done
	done
done
touch stopped`

func (p *production) startProducer(t *testing.T) {
	p.run(t, "ops", "touch confirmed; setsid --fork bash -c '"+producer+"' >producer.log 2>&1")
	p.awaitFlow(t)
}

// awaitFlow waits until the worker has run a job that is confirmed from now on.
func (p *production) awaitFlow(t *testing.T) {
	t.Helper()
	earlier := p.run(t, "ops", "wc -l <confirmed")
	job := p.await(t, "ops", "tail -n +$(("+earlier+" + 1)) confirmed | grep -m 1 mail")
	p.await(t, "app", "sudo journalctl -u mail@1 -o cat | grep -x "+job)
}

// serial verifies the certificate of a node's port, and returns its serial number.
func (p *production) serial(t *testing.T, node string, port int) string {
	t.Helper()
	return p.run(t, "ops", fmt.Sprintf(`openssl s_client -connect %s:%d -verify_hostname %[1]s -CAfile qserver-setup/ca.pem \
		-verify_return_error >handshake 2>&1 || { cat handshake; exit 1; }
		openssl x509 -in handshake -noout -serial`, node, port))
}

func (p *production) renewCertificates(t *testing.T) {
	for _, node := range productionNodes {
		old := p.serial(t, node, 11211)
		invocation := p.invocation(t, node)

		p.run(t, node, "sudo systemctl reload qserver")

		for _, port := range []int{11211, 1978} {
			if got := p.serial(t, node, port); got == old {
				t.Errorf("%s:%d still has %s after a reload, want a new certificate", node, port, got)
			}
		}
		if p.invocation(t, node) != invocation {
			t.Errorf("a reload restarted %s", node)
		}
	}
	p.awaitFlow(t)
}

func (p *production) failReload(t *testing.T) {
	invocation := p.invocation(t, "q2")
	mode := p.run(t, "q2", "stat -c %a /etc/qserver/users; sudo chmod 0 /etc/qserver/users")
	if out, err := p.try(t, "q2", "sudo systemctl reload qserver"); err == nil {
		t.Errorf("a reload with an unreadable auth file succeeded, want a failure:\n%s", out)
	}

	const journal = "sudo journalctl -o cat _SYSTEMD_UNIT=qserver.service"
	p.await(t, "q2", journal+" -p warning | grep -E '(WARN|ERROR).*users: permission denied'")
	for priorities, unwanted := range map[string]string{"warning": `INFO|^$`, "debug..notice": `WARN|ERROR|^$`} {
		if got := p.run(t, "q2", journal+" -p "+priorities); regexp.MustCompile("(?m)" + unwanted).MatchString(got) {
			t.Errorf("journalctl -p %s: want no line that matches %s, got\n%s", priorities, unwanted, got)
		}
	}

	p.run(t, "q2", "sudo chmod "+mode+" /etc/qserver/users; sudo systemctl reload qserver")
	if p.invocation(t, "q2") != invocation {
		t.Error("the failed reload restarted q2")
	}
}

// lead makes a node the leader of a healthy cluster.
func (p *production) lead(t *testing.T, node string) {
	t.Helper()
	p.await(t, node, "sudo qserver cluster; sudo qserver cluster lead "+node+":7001")
}

func (p *production) rebootLeader(t *testing.T) {
	const bootID = "cat /proc/sys/kernel/random/boot_id"
	p.lead(t, "q1")
	boot := p.run(t, "q1", bootID)

	// ssh exits with status 255 if the reboot closes its connection.
	p.run(t, "ops", "{\n"+p.next(t, "systemctl reboot")+"} || [ $? = 255 ]")

	p.await(t, "q1", "[ $("+bootID+") != "+boot+" ]; sudo qserver cluster")
	p.awaitFlow(t)
}

// upgrade runs the manual's loop. The loop waits with the new package's program, because an old one may be unable to
// verify the node's certificate.
func (p *production) upgrade(t *testing.T) {
	// The new package has another sample configuration, about which dpkg would ask.
	p.run(t, "ops", `mv qserver.deb real.deb
		dpkg-deb -R real.deb new
		sed -i 's/^Version: .*/Version: 99/' new/DEBIAN/control
		echo '# new' >>new/etc/qserver/qserver.yaml
		dpkg-deb -Znone --root-owner-group -b new qserver.deb`)
	before := map[string]string{}
	for _, node := range productionNodes {
		before[node] = p.invocation(t, node)
	}

	out := p.follow(t, "--force-confold")
	p.run(t, "ops", "mv real.deb qserver.deb") // on a new node, qserver init would take the other sample for an edited file

	for _, node := range productionNodes {
		contains(t, p.run(t, node, "dpkg -s qserver"), "Version: 99", "install ok installed")
		if p.invocation(t, node) == before[node] {
			t.Errorf("the upgrade did not restart %s:\n%s", node, out)
		}
	}
	p.awaitFlow(t)
}

func (p *production) replaceLeader(t *testing.T) {
	p.lead(t, "q3")
	output(t, p.command(t, "destroy", "q3"))
	p.awaitFlow(t)

	output(t, p.command(t, "up", "q3"))
	p.run(t, "q3", "test ! -e /var/lib/qserver")
	commands := blockWith(t, filepath.Join(checkout, "docs/init.md"), "scp qserver.deb q3:")
	contains(t, p.run(t, "ops", commands), "leads 3 servers")
	p.checkSameSettings(t, "q3")

	p.lead(t, "q3") // so that the backlog comes from the new node's data
	p.awaitFlow(t)
}

func (p *production) checkJobs(t *testing.T) {
	confirmed := strings.Fields(p.await(t, "ops", "touch stop; test -e stopped; cat confirmed"))
	p.run(t, "ops", "qserver move backlog mail -yes -server q3")

	missing := slices.DeleteFunc(slices.Clone(confirmed), func(job string) bool { return slices.Contains(p.lost, job) })
	defer func() { t.Logf("%d of %d confirmed jobs did not run: %q", len(missing), len(confirmed), missing) }()
	harness.Eventually(t, "the worker runs every confirmed job", func() bool {
		ran := strings.Split(p.run(t, "app", "sudo journalctl -u mail@1 -o cat"), "\n")
		missing = slices.DeleteFunc(missing, func(job string) bool { return slices.Contains(ran, job) })
		return len(missing) == 0
	})
	p.checkWorkerNeverExited(t)
}

// checkWorkerNeverExited covers the time since the worker was last started by hand.
func (p *production) checkWorkerNeverExited(t *testing.T) {
	t.Helper()
	if got := p.run(t, "app", "systemctl show --value -p NRestarts mail@1"); got != "0" {
		t.Errorf("the worker exited %s times, want 0", got)
	}
}

func (p *production) backUpWithoutFirstNode(t *testing.T) {
	p.run(t, "q1", "sudo systemctl stop qserver")
	before := strings.Fields(p.run(t, "ops", "ls /var/backups/qserver/*"))

	p.run(t, "ops", "sudo systemctl start qserver-backup")

	after := strings.Fields(p.run(t, "ops", "ls /var/backups/qserver/*"))
	if len(after) != len(before)+1 {
		t.Fatalf("a backup changed the files from %q to %q, want one more", before, after)
	}

	newest := p.run(t, "ops", "qserver check -newest /var/backups/qserver/* 2>report || { cat report; false; }")
	if slices.Contains(before, newest) {
		t.Errorf("the newest backup is %s, want the new one among %q", newest, after)
	}
}
