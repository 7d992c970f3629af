//go:build e2e

package install

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestReleaseChartOnControlPlane(t *testing.T) {
	onRealPlane(t, machineLabel, func(plane *realPlane, s *site) {
		s.install()
		contains(t, plane.refusal("kubectl", "run", "privileged", "--image=qserver:test"), "restricted")

		s.rollOut("settings.sync=always")
		contains(t, plane.refusal("helm", upgradeArgs("nodes=5")...), "does not change the cluster's members")
		contains(t, plane.refusal("helm", upgradeArgs("volumeSize=30Gi")...), "cannot change volumeSize")
		contains(t, plane.refusal("helm", upgradeArgs("dataDirectory=restored-1")...), "the pods use the dataDirectory data")

		for _, peer := range s.servers()[1:] {
			output(t, exec.Command("ip", "-n", s.pods["qserver-0"].ip, "route", "add", "prohibit", peer.ip))
		}
		plane.run("kubectl", "wait", "statefulset/qserver", "--for=jsonpath={.status.readyReplicas}=2")
		contains(t, plane.refusal("helm", upgradeArgs("settings.drain=6s")...), "not ready")
		s.loseVolume()

		backup := s.restoreAndRollBack()

		plane.run("helm", "uninstall", "qserver")
		s.awaitNoServers()
		plane.revisions = 0
		s.install("dataDirectory=restored-1")

		s.flow.stop()
		plane.upgrade("restore="+backup, "dataDirectory=restored-2", "nodes=1")
		s.awaitJob("qserver-restored-2")
		s.awaitNoServers()
		plane.run("kubectl", "wait", "statefulset/qserver", "--for=jsonpath={.status.replicas}=0")
		start := append(upgradeArgs("restore="), "--dry-run=server")
		contains(t, plane.refusal("helm", start...), "delete the claims data-qserver-1 data-qserver-2")
		plane.run("kubectl", "delete", "pvc", "data-qserver-1", "data-qserver-2")
		plane.run("helm", start...)

		// Helm forgets the values of an upgrade that fails, so the next one asks for the previous directory.
		plane.refusal("helm", append(upgradeArgs("restore=missing.qbak", "dataDirectory=restored-3"), "--timeout=1s")...)
		contains(t, plane.refusal("helm", start...), "stopped for a restore into restored-3")
	})
}

// onRealPlane runs an isolated test of a site with three nodes. Each volume is tied to one value of volumeLabel.
func onRealPlane(t *testing.T, volumeLabel string, body func(*realPlane, *site)) {
	testmode.NeedFull(t)
	runtimeProgram(t, "kubernetes", "kube-apiserver")

	isolate(t, func() {
		plane := startRealPlane(t)
		plane.addMachines(volumeLabel)
		s := newSite(t, plane, 3)
		plane.kubelet = s.kubelet
		body(plane, s)
	})
}

// realPlane is etcd, the API server, the controller manager and the scheduler. They listen on the loopback of an isolated test.
type realPlane struct {
	t               *testing.T
	kubelet         *kubelet // runs while a command waits
	dir, url, token string
	client          http.Client
	revisions       int
}

func startRealPlane(t *testing.T) *realPlane {
	address, etcd, peer := harness.FreeAddress(t), "http://"+harness.FreeAddress(t), "http://"+harness.FreeAddress(t)
	r := &realPlane{t: t, dir: t.TempDir(), url: "https://" + address, token: rand.Text()}
	r.client = http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}, Timeout: harness.Timeout}
	if routes := output(t, exec.Command("ip", "route", "show", "default")); routes != "" {
		t.Fatalf("the control plane could reach other machines: %s", routes)
	}

	cert, key := harness.NewAuthority(t, r.dir, "ca").Issue(t, r.dir, "api", 2)
	signer := r.dir + "/signer.pem"
	output(t, exec.Command("openssl", "genrsa", "-out", signer, "2048"))
	write(t, r.dir+"/tokens", r.token+",admin,admin,system:masters\n")
	write(t, r.dir+"/kubeconfig", fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: test,
  clusters: [{name: test, cluster: {server: %q, certificate-authority: ca.pem}}], users: [{name: test, user: {token: %q}}],
  contexts: [{name: test, context: {cluster: test, user: test, namespace: shop}}]}`, r.url, r.token))

	r.serve("etcd", "--data-dir="+r.dir+"/etcd", "--listen-client-urls="+etcd, "--advertise-client-urls="+etcd, "--listen-peer-urls="+peer)
	r.serve("kube-apiserver", "--etcd-servers="+etcd, "--bind-address=127.0.0.1", "--secure-port="+harness.PortOf(address),
		"--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.78.0.0/24",
		"--tls-cert-file="+cert, "--tls-private-key-file="+key, "--token-auth-file="+r.dir+"/tokens", "--authorization-mode=RBAC",
		"--disable-admission-plugins=TaintNodesByCondition",
		"--service-account-issuer=test", "--service-account-key-file="+signer, "--service-account-signing-key-file="+signer)
	harness.Await(t, "the API server", func() error {
		_, err := r.request("GET", "/readyz", "")
		return err
	})

	// The controllers of nodes would remove the pods, whose machines do not exist.
	r.serve("kube-controller-manager", "--kubeconfig="+r.dir+"/kubeconfig", "--secure-port=0", "--leader-elect=false",
		"--controllers=statefulset,job,cronjob,disruption,garbagecollector,serviceaccount,pvc-protection,ttl-after-finished,persistentvolume-binder")
	r.serve("kube-scheduler", "--kubeconfig="+r.dir+"/kubeconfig", "--secure-port=0", "--leader-elect=false")
	r.mustRequest("POST", "/api/v1/namespaces", `{"metadata": {"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}`)
	harness.Await(t, "the controller manager", func() error {
		_, err := r.request("GET", shopAPI+"serviceaccounts/default", "")
		return err
	})
	return r
}

func (r *realPlane) serve(program string, args ...string) {
	p := harness.Spawn(r.t, exec.Command(runtimeProgram(r.t, "kubernetes", program), args...))
	r.t.Cleanup(func() {
		if !p.Running() {
			r.t.Errorf("%s has exited:\n%s", program, p.Output())
		}
	})
}

const shopAPI = "/api/v1/namespaces/shop/"

var errGone = errors.New("the object is gone, or has been replaced")

func (r *realPlane) request(method, path, body string) ([]byte, error) {
	request, err := http.NewRequest(method, r.url+path, strings.NewReader(body))
	must(r.t, err)
	request.Header.Set("Authorization", "Bearer "+r.token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}

	response, err := r.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	switch status := response.StatusCode; {
	case status == http.StatusNotFound || status == http.StatusConflict:
		return nil, errGone
	case status >= 300:
		return nil, fmt.Errorf("%s %s: %s", method, path, text)
	}
	return text, err
}

// mustRequest accepts that a controller has deleted the object in the meantime.
func (r *realPlane) mustRequest(method, path, body string) []byte {
	r.t.Helper()
	text, err := r.request(method, path, body)
	if !errors.Is(err, errGone) {
		must(r.t, err)
	}
	return text
}

// resources leaves out the pods that the scheduler has not placed.
func (r *realPlane) resources() map[string]resource {
	resources := make(map[string]resource)
	for _, kind := range []string{"Pod", "Service", "Secret", "ConfigMap", "PersistentVolumeClaim"} {
		var list struct{ Items []resource }
		must(r.t, yaml.Unmarshal(r.mustRequest("GET", shopAPI+strings.ToLower(kind)+"s?labelSelector=owner!%3Dhelm", ""), &list))
		for _, item := range list.Items {
			item.Kind = kind
			if kind != "Pod" || item.Spec.NodeName != "" {
				resources[kind+"/"+item.Metadata.Name] = item
			}
		}
	}
	return resources
}

func (r *realPlane) report(p *runningPod) {
	path, ready := shopAPI+"pods/"+p.Metadata.Name, "False"
	if p.ready {
		ready = "True"
	}
	r.mustRequest("PATCH", path+"/status",
		fmt.Sprintf(`{"status": {"phase": %q, "conditions": [{"type": "Ready", "status": %q}]}}`, p.phase, ready))
}

func (r *realPlane) release(p *runningPod) {
	r.mustRequest("DELETE", shopAPI+"pods/"+p.Metadata.Name, fmt.Sprintf(`{"gracePeriodSeconds": 0, "preconditions": {"uid": %q}}`, p.Metadata.UID))
}

// try runs kubectl or helm in the checkout, and the pods meanwhile.
func (r *realPlane) try(program string, args ...string) (out string, ok bool) {
	r.t.Helper()
	runtime := map[string]string{"helm": "helm", "kubectl": "kubernetes"}[program]
	cmd := exec.Command(runtimeProgram(r.t, runtime, program), append(args, "-n", "shop")...)
	cmd.Dir, cmd.Env = checkout, []string{"HOME=" + r.dir, "KUBECONFIG=" + filepath.Join(r.dir, "kubeconfig")}

	p := harness.Spawn(r.t, cmd)
	r.kubelet.await(cmd.String(), func() error {
		if p.Running() {
			return fmt.Errorf("it is still running:\n%s", p.Output())
		}
		return nil
	})
	return p.Output(), cmd.ProcessState.Success()
}

func (r *realPlane) run(program string, args ...string) {
	r.t.Helper()
	if out, ok := r.try(program, args...); !ok || strings.Contains(out, "PodSecurity") {
		r.t.Fatalf("%s %q:\n%s", program, args, out)
	}
}

// refusal returns the output of a command that must fail.
func (r *realPlane) refusal(program string, args ...string) string {
	r.t.Helper()
	out, ok := r.try(program, args...)
	if ok {
		r.t.Fatalf("%s %q succeeded:\n%s", program, args, out)
	}
	return out
}

func (r *realPlane) apply(path string) { r.run("kubectl", "apply", "--server-side", "-f", path) }
func (r *realPlane) revision() int     { return r.revisions }

func (r *realPlane) remove(names ...string) {
	r.run("kubectl", slices.Concat([]string{"delete", "--wait=false"}, names)...)
}

func (r *realPlane) runCronJob(name, job string) {
	r.run("kubectl", "create", "job", job, "--from=cronjob/"+name)
}

func upgradeArgs(values ...string) []string {
	return append([]string{"upgrade", "qserver", "packaging/helm", "--reset-then-reuse-values", "--wait", "--wait-for-jobs"}, setFlags(values)...)
}

func (r *realPlane) upgrade(values ...string) {
	if r.revisions++; r.revisions > 1 {
		r.run("helm", upgradeArgs(values...)...)
		return
	}

	r.run("helm", append([]string{"install", "qserver", "packaging/helm", "--wait"}, setFlags(values)...)...)
	for _, p := range r.kubelet.pods {
		if p.Spec.Subdomain != "" && !p.ready {
			r.t.Errorf("helm has not waited for %s", p.Metadata.Name)
		}
	}
}

func (r *realPlane) rollback(revision int) {
	r.revisions++
	r.run("helm", "rollback", "qserver", fmt.Sprint(revision))
}
