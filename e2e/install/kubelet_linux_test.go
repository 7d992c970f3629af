//go:build e2e

package install

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// podSource is what a kubelet needs of the control plane.
type podSource interface {
	resources() map[string]resource // by KIND/NAME
	report(p *runningPod)           // is called when the pod is new, or its status has changed
	release(p *runningPod)          // completes the deletion of a stopped pod
}

// kubelet runs Pods as processes, each with a new address and its own root directory. It acts only during sync.
type kubelet struct {
	t         *testing.T
	source    podSource
	dir       string
	dns       *clusterDNS
	resources map[string]resource    // as of the last sync
	pods      map[string]*runningPod // by name
	history   []*runningPod
}

type runningPod struct {
	resource
	*harness.Process // the current container
	podStatus

	ip, dir             string
	volumes             map[string]string            // directories by name
	projected           map[string]map[string]string // the files of each volume
	containers          []container                  // the current one, and those that follow it
	env                 []string
	startAt, deletedAt  time.Time
	signaled            bool
	readiness, liveness prober
	crashes             []string // the output of each failed container
}

type podStatus struct {
	phase string
	ready bool
}

type prober struct {
	next     time.Time
	failures int
}

func newKubelet(t *testing.T, source podSource) *kubelet {
	k := &kubelet{t: t, source: source, dir: t.TempDir(), dns: startClusterDNS(t), pods: make(map[string]*runningPod)}
	t.Cleanup(func() {
		for _, p := range k.history {
			if t.Failed() && p.Process != nil {
				t.Logf("%s at %s, %+v:\n%s", p.Metadata.Name, p.ip, p.podStatus, p.Output())
			}
		}
	})
	return k
}

// await runs the pods until check succeeds.
func (k *kubelet) await(what string, check func() error) {
	k.t.Helper()
	harness.Await(k.t, what, func() error {
		k.sync()
		return check()
	})
}

func (k *kubelet) sync() {
	k.resources = k.source.resources()
	for name, p := range k.pods {
		if r := k.resources["Pod/"+name]; r.Metadata.UID != p.Metadata.UID || r.Metadata.Deleted != "" {
			k.terminate(p)
		}
	}
	for _, r := range k.resources {
		if r.Kind == "Pod" && r.Metadata.Deleted == "" && k.pods[r.Metadata.Name] == nil {
			k.admit(r)
		}
	}
	k.publishNames()

	for _, p := range k.pods {
		if before := p.podStatus; p.deletedAt.IsZero() && k.project(p) {
			if k.run(p); p.podStatus != before {
				k.source.report(p)
			}
		}
	}
}

// admit gives a pod its volumes, address and root directory, once its claims exist.
func (k *kubelet) admit(r resource) {
	p := &runningPod{resource: r, phase: "Pending", ip: fmt.Sprint(podSubnet, len(k.history)+1),
		volumes: make(map[string]string), projected: make(map[string]map[string]string),
		containers: slices.Concat(r.Spec.InitContainers, r.Spec.Containers)}
	p.dir = filepath.Join(k.dir, p.ip)
	if len(r.Spec.Containers) != 1 {
		k.t.Fatalf("%s has %d containers, want 1", r.Metadata.Name, len(r.Spec.Containers))
	}

	for _, v := range r.Spec.Volumes {
		p.volumes[v.Name] = filepath.Join(p.dir, "volumes", v.Name)
		if v.Claim.Name != "" {
			claim := k.resources["PersistentVolumeClaim/"+v.Claim.Name].Metadata
			if claim.Name == "" || claim.Deleted != "" {
				return
			}
			p.volumes[v.Name] = k.claimDir(v.Claim.Name)
			must(k.t, os.MkdirAll(filepath.Join(p.volumes[v.Name], "lost+found"), 0o700))
		}
	}
	for _, dir := range p.volumes {
		must(k.t, os.MkdirAll(dir, 0o700))
		must(k.t, os.Chown(dir, 0, r.Spec.Security.FSGroup))
		must(k.t, os.Chmod(dir, 0o775|os.ModeSetgid))
	}

	// The pod's user can write to none of this, as with readOnlyRootFilesystem.
	write(k.t, filepath.Join(p.dir, "root/usr/bin/qserver"), "")
	write(k.t, filepath.Join(p.dir, "root/etc/qserver/qserver.yaml"), read(k.t, checkout, "packaging/container.yaml"))
	write(k.t, filepath.Join(p.dir, "root/etc/resolv.conf"), podResolvConf)
	write(k.t, filepath.Join(p.dir, "root/etc/hosts"), fmt.Sprintf("127.0.0.1 localhost\n%s %s\n", p.ip, r.Metadata.Name))
	addPodNetwork(k.t, p.ip)

	k.pods[r.Metadata.Name], k.history = p, append(k.history, p)
	k.source.report(p)
}

func (k *kubelet) claimDir(name string) string {
	return filepath.Join(k.dir, "claims", name+k.resources["PersistentVolumeClaim/"+name].Metadata.UID)
}

// project brings the Secret and ConfigMap volumes up to date. It fails if a source is missing.
func (k *kubelet) project(p *runningPod) bool {
	for _, v := range p.Spec.Volumes {
		if v.Claim.Name != "" || v.EmptyDir != nil {
			continue
		}

		files, mode := make(map[string]string), v.Projected.Mode
		for _, s := range append([]fileSource{v.fileSource}, v.Projected.Sources...) {
			source, selection := s.find(k.resources)
			if selection == nil {
				continue
			}
			mode = cmp.Or(mode, selection.Mode)

			items := selection.Items
			if len(items) == 0 {
				for key := range source.Data {
					items = append(items, struct{ Key, Path string }{key, key})
				}
			}
			complete := source.Kind != ""
			for _, item := range items {
				if value, ok := source.value(item.Key); ok {
					files[item.Path] = value
				} else {
					complete = false
				}
			}
			if !complete && !selection.Optional {
				return false
			}
		}

		if !maps.Equal(files, p.projected[v.Name]) {
			switchFiles(k.t, p.volumes[v.Name], files, os.FileMode(cmp.Or(mode, 0o644)))
			p.projected[v.Name] = files
		}
	}
	return true
}

// switchFiles replaces all files of a volume at once. Each is a link into ..data, which is a link to the current version.
func switchFiles(t *testing.T, dir string, files map[string]string, mode os.FileMode) {
	version, data := time.Now().Format("..2006_01_02_15_04_05.000000000"), filepath.Join(dir, "..data")
	must(t, os.Mkdir(filepath.Join(dir, version), 0o755))
	for name, text := range files {
		must(t, os.WriteFile(filepath.Join(dir, version, name), []byte(text), mode))
	}

	previous, _ := os.Readlink(data)
	must(t, os.Symlink(version, data+"_tmp"))
	must(t, os.Rename(data+"_tmp", data))
	for name := range files {
		if err := os.Symlink("..data/"+name, filepath.Join(dir, name)); !os.IsExist(err) {
			must(t, err)
		}
	}
	if previous != "" {
		must(t, os.RemoveAll(filepath.Join(dir, previous)))
	}
}

// run starts, probes or restarts the pod's current container.
func (k *kubelet) run(p *runningPod) {
	switch {
	case p.phase == "Succeeded" || p.phase == "Failed":
	case p.Process == nil || !p.startAt.IsZero():
		if time.Now().After(p.startAt) {
			k.startContainer(p)
		}
	case p.Running():
		k.probe(p)
	case p.Cmd.ProcessState.Success() && len(p.containers) > 1:
		p.containers, p.startAt = p.containers[1:], time.Now()
	case p.Cmd.ProcessState.Success() && p.Spec.RestartPolicy == "Never":
		p.podStatus = podStatus{phase: "Succeeded"}
	case p.Spec.RestartPolicy == "Never":
		p.podStatus, p.crashes = podStatus{phase: "Failed"}, append(p.crashes, p.Output())
	default:
		const backoff = 2 * time.Second
		p.ready, p.crashes, p.startAt = false, append(p.crashes, p.Output()), time.Now().Add(backoff)
	}
}

func (k *kubelet) startContainer(p *runningPod) {
	c, fields := p.containers[0], map[string]string{"metadata.name": p.Metadata.Name, "metadata.namespace": "shop", "status.podIP": p.ip}
	args, env, ok := c.expand(fields, k.resources)
	if !ok {
		return
	}
	p.env = env

	entrypoint := c.Command
	if len(entrypoint) == 0 {
		entrypoint = []string{"/usr/bin/qserver"}
	}
	p.Process = harness.Spawn(k.t, k.command(p, slices.Concat(entrypoint, args)...))
	p.startAt, p.readiness, p.liveness = time.Time{}, prober{}, prober{}
	if len(p.containers) == 1 {
		p.phase = "Running"
	}
}

// enterContainer has the arguments ROOT HOSTNAME USER, then SOURCE TARGET MODE for each mount, then -- and a command.
// The libraries are for a binary that was built with cgo.
const enterContainer = `root=$1 user=$3
	echo "$2" >/proc/sys/kernel/hostname
	shift 3
	bind() { [ -e "$root$2" ] || mkdir -p "$root$2"; mount -n -o "bind,$3" "$1" "$root$2"; }
	for dir in /proc /lib /lib64; do [ ! -e $dir ] || bind $dir $dir ro; done
	while [ "$1" != -- ]; do bind "$1" "$2" "$3"; shift 3; done
	shift
	exec chroot --userspec="$user" "$root" "$@"`

// command returns a command that runs in the pod's current container.
func (k *kubelet) command(p *runningPod, argv ...string) *exec.Cmd {
	args := []string{"netns", "exec", p.ip, "unshare", "--mount", "--uts", "sh", "-ec", enterContainer, "sh",
		filepath.Join(p.dir, "root"), p.Metadata.Name, fmt.Sprint(p.Spec.Security.User, ":", p.Spec.Security.Group),
		harness.Binary(k.t), "/usr/bin/qserver", "ro"}
	for _, m := range p.containers[0].Mounts {
		if m.SubPath != "" {
			k.t.Fatalf("%s has a subPath, which Kubernetes never updates", m.Path)
		}
		mode := "rw"
		if m.ReadOnly {
			mode = "ro"
		}
		args = append(args, p.volumes[m.Name], m.Path, mode)
	}

	cmd := exec.Command("ip", slices.Concat(args, []string{"--"}, argv)...)
	cmd.Env = append([]string{"PATH=/usr/bin:/usr/sbin:/bin:/sbin", "QSERVER_CONFIG=/etc/qserver/qserver.yaml"}, p.env...)
	return cmd
}

// exec is kubectl exec -i POD -- qserver ARGUMENT…. It returns the standard output.
func (k *kubelet) exec(name, stdin string, args ...string) (string, error) {
	p := k.pods[name]
	if p == nil || p.phase != "Running" {
		return "", fmt.Errorf("%s is not running", name)
	}

	cmd := k.command(p, append([]string{"qserver"}, args...)...)
	isolated := slices.Concat([]string{"-i"}, cmd.Env, []string{cmd.Path}, cmd.Args[1:]) // without the host's TMPDIR, for example
	return harness.Command{Program: "env", Args: isolated, Stdin: stdin}.Run(k.t)
}

func (k *kubelet) probe(p *runningPod) {
	c := p.containers[0]
	if passed, failed := p.readiness.try(p, c.Readiness); passed || failed {
		p.ready = passed
	}
	if _, failed := p.liveness.try(p, c.Liveness); failed {
		k.t.Fatalf("%s fails its liveness probe", p.Metadata.Name)
	}
}

// try runs a probe if it is due. The probe has failed only after its threshold of failures in a row.
func (r *prober) try(p *runningPod, spec probe) (passed, failed bool) {
	if spec.HTTPGet.Path == "" || time.Now().Before(r.next) {
		return false, false
	}
	defer func() { r.next = time.Now().Add(time.Duration(cmp.Or(spec.Period, 10)) * time.Second) }()

	for _, port := range p.containers[0].Ports {
		if address := p.ip + ":" + port.Number; port.Name == spec.HTTPGet.Port {
			if status, _ := spec.get(address, address); status == http.StatusOK {
				r.failures = 0
				return true, false
			}
		}
	}
	r.failures++
	return false, r.failures >= cmp.Or(spec.Threshold, 3)
}

// terminate takes the next step of a deletion: the preStop pause, SIGTERM, or the removal of the stopped pod.
func (k *kubelet) terminate(p *runningPod) {
	if p.deletedAt.IsZero() {
		p.deletedAt, p.ready = time.Now(), false
	}

	if elapsed := time.Since(p.deletedAt).Seconds(); p.Process != nil && p.Running() {
		if elapsed > float64(cmp.Or(p.Spec.Grace, 30)) {
			k.t.Fatalf("%s outlasts its grace period", p.Metadata.Name)
		}
		if !p.signaled && elapsed >= float64(p.containers[0].Lifecycle.PreStop.Sleep.Seconds) {
			p.Signal(syscall.SIGTERM)
			p.signaled = true
		}
		return
	}

	if p.signaled && !p.Cmd.ProcessState.Success() {
		p.crashes = append(p.crashes, p.Output())
	}
	removePodNetwork(k.t, p.ip)
	delete(k.pods, p.Metadata.Name)
	k.source.release(p)
}

// publishNames resolves each Service to the pods that it selects. The address of a ready pod stands in for a cluster IP.
func (k *kubelet) publishNames() {
	records := make(map[string][]string)
	for _, service := range k.resources {
		if service.Kind != "Service" {
			continue
		}

		for _, name := range slices.Sorted(maps.Keys(k.pods)) {
			p := k.pods[name]
			selected := p.ready || service.Spec.PublishNotReady
			for label, value := range service.Spec.Selector {
				selected = selected && p.Metadata.Labels[label] == value
			}

			if domain := service.Metadata.Name + podDomain; selected {
				records[domain] = append(records[domain], p.ip)
				if p.Spec.Subdomain == service.Metadata.Name {
					records[name+"."+domain] = []string{p.ip}
				}
			}
		}
	}
	k.dns.records.Store(&records)
}

// crashes returns the output of the containers that have failed since the last call.
func (k *kubelet) crashes() string {
	var outputs []string
	for _, p := range k.history {
		outputs, p.crashes = append(outputs, p.crashes...), nil
	}
	return strings.Join(outputs, "\n")
}
