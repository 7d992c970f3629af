//go:build e2e

package install

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestChartPods(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	for _, nodes := range []int{1, 3, 5} {
		t.Run(fmt.Sprint(nodes, "-nodes"), func(t *testing.T) {
			isolate(t, func() {
				s := newSite(t, newSimulatedPlane(t), nodes)
				s.install()
				if nodes == 1 {
					s.rollOut("settings.sync=always")
				} else {
					s.useCertificateSecret()
					s.loseVolume()
					s.renewCertificate()
				}
				s.revokePassword()
				s.restoreAndRollBack()
			})
		})
	}
}

func TestMoveFromManifestToChart(t *testing.T) {
	testmode.NeedFull(t)
	isolate(t, func() { newSite(t, newSimulatedPlane(t), 3).moveFromManifest() })
}

// TestChartResize follows the manual's steps to change the number of nodes.
func TestChartResize(t *testing.T) {
	testmode.NeedFull(t)
	isolate(t, func() {
		s := newSite(t, newSimulatedPlane(t), 1)
		s.install()

		lone := s.pods["qserver-0"]
		s.resize(3)
		s.plane.remove("Pod/qserver-0")
		s.awaitServers(lone)
		s.wantNoLoss("the change from 1 node to 3")

		old := s.servers()
		s.resize(5)
		s.changeMembers("add")
		s.awaitServers(old...)
		s.wantNoLoss("the change from 3 nodes to 5")

		old = s.servers()
		s.mustExec("", "cluster", "lead", "qserver-0.qserver-nodes:7001") // a leader cannot be removed
		s.changeMembers("remove")
		s.resize(3)
		s.awaitServers(old...)
		s.wantNoLoss("the change from 5 nodes to 3")

		s.flow.stop()
		backup := s.backUp()
		s.nodes = 1
		s.restore(filepath.Base(backup))
		s.flow.start(t, s.appURL())
		s.wantNoLoss("the change from 3 nodes to 1")
	})
}

// site is the release shop/qserver, with its operator and an application.
type site struct {
	*kubelet
	plane controlPlane
	nodes int
	setup string // the directory of qserver init
	flow  *jobFlow
}

func newSite(t *testing.T, plane controlPlane, nodes int) *site {
	s := &site{kubelet: newKubelet(t, plane), plane: plane, nodes: nodes, setup: filepath.Join(t.TempDir(), "qserver-setup"), flow: newJobFlow(t)}
	harness.MustRun(t, "init", "-kubernetes", "shop/qserver", "-dir", s.setup)
	return s
}

func (s *site) file(name string) string { return filepath.Join(s.setup, name) }

func (s *site) applyText(manifest string) {
	path := filepath.Join(s.t.TempDir(), "manifest.yaml")
	write(s.t, path, manifest)
	s.plane.apply(path)
}

// applySecret applies a Secret that has these files.
func (s *site) applySecret(name string, paths ...string) {
	var manifest strings.Builder
	fmt.Fprintf(&manifest, "apiVersion: v1\nkind: Secret\nmetadata: {name: %s}\ndata:\n", name)
	for _, path := range paths {
		fmt.Fprintf(&manifest, "  %s: %s\n", filepath.Base(path), base64.StdEncoding.EncodeToString([]byte(read(s.t, path))))
	}
	s.applyText(manifest.String())
}

func (s *site) mustExec(stdin string, args ...string) string {
	s.t.Helper()
	out, err := s.exec("qserver-0", stdin, args...)
	if err != nil {
		s.t.Fatalf("qserver %q: %v\n%s", args, err, out)
	}
	return out
}

func (s *site) servers() (pods []*runningPod) {
	for i := range s.nodes {
		pods = append(pods, s.pods[fmt.Sprint("qserver-", i)])
	}
	return pods
}

func (s *site) readyServers() (count int) {
	for _, p := range s.servers() {
		if p != nil && p.ready {
			count++
		}
	}
	return count
}

// awaitServers waits until each server pod is ready, and is none of the old ones.
func (s *site) awaitServers(old ...*runningPod) {
	s.t.Helper()
	s.await("ready pods", func() error {
		for _, p := range old {
			if s.pods[p.Metadata.Name] == p {
				return fmt.Errorf("%s is not replaced", p.Metadata.Name)
			}
		}
		if ready := s.readyServers(); ready < s.nodes {
			return fmt.Errorf("%d of %d are ready", ready, s.nodes)
		}
		return nil
	})
}

// appURL is the URL in the application's Secret. The application trusts the CA of init, and that of a certificateSecret.
func (s *site) appURL() string {
	s.sync()
	url, _ := s.resources["Secret/qserver-app"].value("QSERVER_URL")
	ca, _ := s.resources["Secret/qserver-ca"].value("ca.pem")
	otherCA, _ := s.resources["Secret/certificate"].value("ca.crt")
	if !strings.HasPrefix(url, "qservers://") {
		s.t.Fatalf("the application's URL has no TLS: %q", url)
	}

	mount := s.t.TempDir()
	write(s.t, filepath.Join(mount, "ca.pem"), ca+otherCA)
	return strings.Replace(url, "/etc/qserver", mount, 1)
}

// wantNoLoss checks that jobs still flow after an event, that every confirmed one has run or is stored, and that no pod has failed.
func (s *site) wantNoLoss(event string) {
	s.t.Helper()
	before, _ := s.flow.state()
	var jobs map[string]string
	s.await("new jobs after "+event, func() (err error) {
		if jobs, err = s.flow.state(); len(jobs) < len(before)+6 {
			return fmt.Errorf("too few are confirmed; the last error is %v", err)
		}
		return nil
	})

	s.await("the worker after "+event, func() error { return s.flow.worked(jobs) })
	if lost := s.missing(jobs); lost > 0 {
		s.t.Fatalf("%d confirmed jobs are lost after %s", lost, event)
	}
	if crashes := s.crashes(); crashes != "" {
		s.t.Fatalf("a container failed during %s:\n%s", event, crashes)
	}
	s.t.Logf("%s: %d confirmed jobs, none lost", event, len(jobs))
}

// missing counts the jobs that belong in the queue "backlog", but are not there.
func (s *site) missing(jobs map[string]string) (count int) {
	stored := s.mustExec("", "peek", "backlog", "-n", "0", "-json")
	for body, queue := range jobs {
		if queue == "backlog" && !strings.Contains(stored, body) {
			count++
		}
	}
	return count
}

func (s *site) install(values ...string) {
	s.plane.apply(s.file("secrets.yaml"))
	s.applyText(`{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`)
	s.plane.upgrade(append(values, "image=qserver:test", fmt.Sprint("nodes=", s.nodes), "backup.claim=backups")...)
	s.awaitServers()

	s.mustExec(read(s.t, s.file("queues.yaml")), "apply", "-yes", "-")
	contains(s.t, s.mustExec("", "set"), "max_deliveries")
	s.flow.start(s.t, s.appURL())
	s.wantNoLoss("the installation")
}

func (s *site) rollOut(values ...string) {
	old := s.servers()
	s.plane.upgrade(values...)
	s.awaitServers(old...)
	s.wantNoLoss("a rolling update")
}

func (s *site) resize(nodes int) {
	s.nodes = nodes
	s.plane.upgrade(fmt.Sprint("nodes=", nodes))
}

// changeMembers adds or removes the fourth and the fifth node.
func (s *site) changeMembers(verb string) {
	for _, name := range []string{"qserver-3", "qserver-4"} {
		s.await(name+" listens", func() error {
			if p := s.pods[name]; p == nil || p.Process == nil || !strings.Contains(p.Output(), "memcached port open") {
				return errors.New("it has not started")
			}
			return nil
		})
		s.mustExec("", "cluster", verb, name+".qserver-nodes:7001")
	}
}

func (s *site) loseVolume() {
	old := s.pods["qserver-0"]
	s.plane.remove("PersistentVolumeClaim/data-qserver-0", "Pod/qserver-0")
	s.awaitServers(old)
	if s.pods["qserver-0"].volumes["data"] == old.volumes["data"] {
		s.t.Fatal("the pod still has its volume")
	}

	s.await("a healthy cluster", func() error {
		_, err := s.exec("qserver-0", "", "cluster")
		return err
	})
	s.wantNoLoss("a lost volume")
}

// issueCertificate does the work of cert-manager, for the names that values.yaml asks for.
func (s *site) issueCertificate(serial int) {
	dir := filepath.Dir(s.setup)
	output(s.t, shell(dir, `new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 "$@"; }
		[ -e ca.crt ] || new -subj /CN=issuer -keyout ca.key -out ca.crt
		new -subj /CN=qserver -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key -set_serial $1 -addext basicConstraints=CA:FALSE \
			-addext subjectAltName=DNS:qserver.shop.svc,DNS:qserver-nodes.shop.svc`, fmt.Sprint(serial)))
	s.applySecret("certificate", dir+"/ca.crt", dir+"/tls.crt", dir+"/tls.key")
}

func (s *site) useCertificateSecret() {
	s.issueCertificate(1)
	s.flow.start(s.t, s.appURL())
	s.rollOut("certificateSecret=certificate")
}

// awaitEachServer waits until check succeeds for each server, which must not restart for that.
func (s *site) awaitEachServer(what string, check func(p *runningPod) error) {
	s.t.Helper()
	for _, p := range s.servers() {
		process := p.Process
		s.await(what+" in "+p.Metadata.Name, func() error { return check(p) })
		if p.Process != process || !p.Running() {
			s.t.Fatalf("%s has restarted for %s", p.Metadata.Name, what)
		}
	}
}

func (s *site) renewCertificate() {
	s.issueCertificate(2)
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "qserver.shop.svc"}
	config.RootCAs.AppendCertsFromPEM([]byte(read(s.t, filepath.Dir(s.setup), "ca.crt")))

	s.awaitEachServer("the renewed certificate", func(p *runningPod) error {
		for _, port := range []string{":11211", ":1978"} {
			conn, err := tls.Dial("tcp", p.ip+port, config)
			if err != nil {
				return err
			}
			conn.Close()
			if serial := conn.ConnectionState().PeerCertificates[0].SerialNumber; serial.Int64() != 2 {
				return fmt.Errorf("%s has the serial number %v", port, serial)
			}
		}
		return nil
	})
	s.wantNoLoss("a renewed certificate")
}

// logIn returns one pod's response to a password of the application.
func (s *site) logIn(p *runningPod, password string) string {
	conn, err := tls.Dial("tcp", p.ip+":11211", &tls.Config{InsecureSkipVerify: true})
	must(s.t, err)
	defer conn.Close()

	login := "app " + password
	fmt.Fprintf(conn, "set auth 0 0 %d\r\n%s\r\n", len(login), login)
	response, err := harness.NewConn(conn).Line()
	must(s.t, err)
	return strings.TrimSpace(response)
}

func (s *site) revokePassword() {
	oldSecrets, oldPassword := read(s.t, s.file("secrets.yaml")), strings.TrimSpace(read(s.t, s.file("app.password")))
	write(s.t, s.file("app.password"), harness.MustRun(s.t, "passwd", "-close", "-token", s.file("users"), "app"))
	must(s.t, os.Remove(s.file("app.env")))
	harness.MustRun(s.t, "init", "-dir", s.setup)
	s.plane.apply(s.file("secrets.yaml"))

	newPassword := strings.TrimSpace(read(s.t, s.file("app.password")))
	onlyNewPassword := func(p *runningPod) error {
		if got := s.logIn(p, newPassword); got != "STORED" {
			return fmt.Errorf("the new password gets %q", got)
		}
		if got := s.logIn(p, oldPassword); !strings.HasPrefix(got, "CLIENT_ERROR") {
			return fmt.Errorf("the old password gets %q", got)
		}
		return nil
	}
	s.awaitEachServer("the new users", onlyNewPassword)
	s.await("the running application is refused", func() error {
		if _, err := s.flow.state(); !errors.Is(err, qserver.ErrAuth) {
			return fmt.Errorf("its last enqueue returned %v", err)
		}
		return nil
	})
	s.flow.start(s.t, s.appURL())
	s.wantNoLoss("a revoked password")

	reported := func(want bool) func(*runningPod) error {
		return func(p *runningPod) error {
			if out, err := s.exec(p.Metadata.Name, "", "status"); out == "" || strings.Contains(out, "outdated secrets.yaml") != want {
				return fmt.Errorf("the status is %v:\n%s", err, out)
			}
			return onlyNewPassword(p)
		}
	}
	s.applyText(oldSecrets)
	s.awaitEachServer("a report of the outdated Secret", reported(true))
	s.plane.apply(s.file("secrets.yaml"))
	s.awaitEachServer("the end of that report", reported(false))
	s.wantNoLoss("an outdated secrets.yaml")
}

// awaitJob waits until the pod of a Job has succeeded, and returns its output.
func (s *site) awaitJob(name string) (out string) {
	s.t.Helper()
	s.await("the Job "+name, func() error {
		for _, p := range s.pods {
			if strings.HasPrefix(p.Metadata.Name, name+"-") && p.phase == "Succeeded" {
				out = p.Output()
				return nil
			}
		}
		if crashes := s.crashes(); crashes != "" {
			s.t.Fatalf("a container failed:\n%s", crashes)
		}
		return errors.New("it has not succeeded")
	})
	return out
}

// backUp runs the CronJob, and returns the path of its backup.
func (s *site) backUp() string {
	s.plane.runCronJob("qserver-backup", "nightly")
	s.awaitJob("nightly")

	backups, err := filepath.Glob(filepath.Join(s.claimDir("backups"), "*.qbak"))
	if err != nil || len(backups) != 1 {
		s.t.Fatalf("the backups are %q, %v; want one", backups, err)
	}
	return backups[0]
}

// restoreAndRollBack returns the name of its backup.
func (s *site) restoreAndRollBack() string {
	backedUp, _ := s.flow.state()
	backup := s.backUp()
	s.wantNoLoss("a backup")
	s.flow.stop()
	s.mustExec("", "put", "backlog", "after-the-backup")
	later := map[string]string{"after-the-backup": "backlog"}
	beforeRestore := s.plane.revision()

	advice := s.restore(filepath.Base(backup))
	if lost := s.missing(backedUp); lost > 0 || s.missing(later) == 0 {
		s.t.Fatalf("the restored queue lacks %d jobs of the backup, or has a later one", lost)
	}

	s.mustExec("", "purge", "backlog", "-yes")
	s.mustExec(read(s.t, backup), "import", "-", "-queue", "backlog", "-yes")
	if lost := s.missing(backedUp); lost > 0 {
		s.t.Fatalf("the import lacks %d jobs of the backup", lost)
	}

	s.flow.confirmed = backedUp
	s.flow.start(s.t, s.appURL())
	s.wantNoLoss("a restore")

	s.rollBackAndForward(beforeRestore)
	s.wantNoLoss("a rollback past the restore")
	if s.missing(later) == 0 {
		s.t.Fatal("the rollback has returned to the data from before the restore")
	}

	command := regexp.MustCompile(`qserver (import /var/lib/qserver/.*)`).FindStringSubmatch(advice)
	if command == nil {
		s.t.Fatalf("the restore does not say how to import the later jobs:\n%s", advice)
	}
	s.mustExec("", append(strings.Fields(command[1]), "-yes")...)
	if s.missing(later) > 0 {
		s.t.Fatal("the import from the old data directory lacks the job from after the backup")
	}
	return filepath.Base(backup)
}

// restore follows the manual, and returns the output of the Job.
func (s *site) restore(backup string) string {
	s.plane.upgrade("restore="+backup, "dataDirectory=restored-1", fmt.Sprint("nodes=", s.nodes))
	out := s.awaitJob("qserver-restored-1")
	s.awaitNoServers()

	s.plane.upgrade("restore=")
	s.awaitServers()
	return out
}

// rollBackAndForward returns to a revision from before the restore, whose pods must refuse to start, and then undoes that.
func (s *site) rollBackAndForward(revision int) {
	restored := s.plane.revision()
	s.plane.rollback(revision)

	var refusal string
	s.await("a pod refuses the old data", func() error {
		if refusal = s.crashes(); refusal == "" {
			return errors.New("no container has failed")
		}
		return nil
	})
	contains(s.t, refusal, "a later restore has replaced")

	refusing := s.servers()[s.nodes-1]
	s.plane.rollback(restored)
	s.awaitServers(refusing)
	refusing.crashes = nil
}

func (s *site) moveFromManifest() {
	dir, manifest := s.t.TempDir(), checkout+"/packaging/kubernetes.yaml"
	write(s.t, dir+"/cluster-secret", "0123456789abcdef\n")
	harness.WriteAccounts(s.t, dir+"/users", "shop", "secret")
	s.applySecret("qserver", dir+"/cluster-secret", dir+"/users")
	s.plane.apply(manifest)
	s.awaitServers()
	s.flow.start(s.t, "qserver://shop:secret@qserver-nodes")
	s.wantNoLoss("the start of the manifest")

	for name := range readManifest(s.t) {
		s.plane.remove(name)
	}
	s.awaitNoServers()
	s.install()
}

func (s *site) awaitNoServers() {
	s.t.Helper()
	s.await("the pods stop", func() error {
		for _, p := range s.pods {
			if p.Spec.Subdomain != "" {
				return fmt.Errorf("%s remains", p.Metadata.Name)
			}
		}
		return nil
	})
}
