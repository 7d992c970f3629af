//go:build e2e

package install

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func readManifest(t *testing.T) map[string]resource {
	return parseResources(t, read(t, checkout, "packaging/kubernetes.yaml"))
}

// pod is a container's command line, with its ports and volumes moved to free ports and temporary directories.
type pod struct {
	*harness.Process
	t         *testing.T
	args, env []string
	ports     map[string]string // by name
}

// newPod takes the loopback address of each DNS name and port from dns. Its volumes are in root.
func newPod(t *testing.T, c container, name, root string, dns *strings.Replacer) *pod {
	p := &pod{t: t, ports: make(map[string]string)}
	ports := onFreePorts(t)
	var mounts []string
	for _, m := range c.Mounts {
		mounts = append(mounts, m.Path, filepath.Join(root, m.Name))
	}
	paths := strings.NewReplacer(mounts...)
	write(t, filepath.Join(root, "secrets/cluster-secret"), "0123456789abcdef\n")
	harness.WriteAccounts(t, filepath.Join(root, "secrets/users"), "ann", "secret")
	write(t, filepath.Join(root, "qserver.yaml"), paths.Replace(ports.Replace(read(t, checkout, "packaging/container.yaml"))))
	p.env = []string{"QSERVER_CONFIG=" + filepath.Join(root, "qserver.yaml")}
	args, env, _ := c.expand(map[string]string{"metadata.name": name, "metadata.namespace": "shop"}, nil)
	for _, variable := range env {
		p.env = append(p.env, paths.Replace(variable))
	}
	for _, arg := range args {
		p.args = append(p.args, paths.Replace(dns.Replace(arg)))
	}
	for _, port := range c.Ports {
		p.ports[port.Name] = ports.Replace(port.Number)
	}
	return p
}

func (p *pod) start() {
	cmd := exec.Command(harness.Binary(p.t), p.args...)
	cmd.Env = p.env
	p.Process = start(p.t, cmd)
}

// exec is kubectl exec.
func (p *pod) exec(args ...string) (string, error) {
	return harness.Command{Args: args, Env: p.env}.Run(p.t)
}

func (p *pod) passes(probe probe) bool {
	probe.Timeout = int(harness.Timeout.Seconds())
	status, err := probe.get("127.0.0.1:"+p.ports[probe.HTTPGet.Port], "pod-ip")
	must(p.t, err)
	return status == http.StatusOK
}

// newPods returns the pods of the StatefulSet. newRoot makes the directory for one pod's volumes.
func newPods(t *testing.T, resources map[string]resource, newRoot func() string) (pods []*pod) {
	set := resources["StatefulSet/qserver"].Spec
	var names []string
	for i := range set.Replicas {
		names = append(names, fmt.Sprintf("qserver-%d.%s:7001", i, set.ServiceName), harness.FreeAddress(t))
	}
	for i := range set.Replicas {
		pods = append(pods, newPod(t, set.Template.Spec.Containers[0], fmt.Sprint("qserver-", i), newRoot(), strings.NewReplacer(names...)))
	}
	return pods
}

func awaitReady(t *testing.T, pods []*pod, c container) {
	t.Helper()
	for _, p := range pods {
		harness.Eventually(t, "a ready pod in a healthy cluster", func() bool {
			_, err := p.exec("cluster")
			return err == nil && p.passes(c.Readiness)
		})
	}
}

func TestStatefulSet(t *testing.T) {
	resources := readManifest(t)
	set := resources["StatefulSet/qserver"].Spec
	if set.Replicas != 3 || set.Policy != "Parallel" || !resources["Service/"+set.ServiceName].Spec.PublishNotReady {
		t.Fatal("three pods must start in parallel, and resolve before they are ready")
	}
	if n := resources["PodDisruptionBudget/qserver"].Spec.MaxUnavailable; n != 1 {
		t.Errorf("the disruption budget is %d pods, want 1", n)
	}
	c := set.Template.Spec.Containers[0]
	if set.MinReady != 0 {
		t.Error("minReadySeconds protects nothing: disruption budgets and parallel StatefulSets ignore it")
	}
	const drain, shutdown = 5, 15
	if pause, grace := c.Lifecycle.PreStop.Sleep.Seconds, set.Template.Spec.Grace; pause == 0 || pause+drain+shutdown > grace {
		t.Errorf("a preStop pause of %d s and a grace period of %d s: want a pause, and time to drain after it", pause, grace)
	}
	pods := newPods(t, resources, t.TempDir)
	awaitCluster := func() { awaitReady(t, pods, c) }

	pods[0].start()
	if !pods[0].passes(c.Liveness) || pods[0].passes(c.Readiness) {
		t.Error("a pod without peers must be live, but not ready")
	}
	pods[1].start()
	pods[2].start()
	awaitCluster()
	_, err := pods[1].exec("put", "mail", "hello")
	must(t, err)
	viaService := c.Liveness
	viaService.HTTPGet.Headers = []nameValue{{Name: "Host", Value: "qserver.shop.svc:1978"}}
	if !pods[0].passes(viaService) {
		t.Error("the HTTP port rejects the name of the Service")
	}

	for _, p := range pods { // a rolling update
		p.Stop()
		p.start()
		awaitCluster()
	}
	got, err := pods[2].exec("peek", "mail")
	must(t, err)
	contains(t, got, "hello")
}
