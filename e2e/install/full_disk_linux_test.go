//go:build e2e

package install

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
	"qserver/replication/cluster"
)

// nearlyFill leaves the file system of dir less free space than a server requires for enqueues. It returns the file that takes the space.
func nearlyFill(t *testing.T, dir string) string {
	var st syscall.Statfs_t
	must(t, syscall.Statfs(dir, &st))
	f, err := os.Create(filepath.Join(dir, "filler"))
	must(t, err)
	must(t, errors.Join(syscall.Fallocate(int(f.Fd()), 0, 0, int64(st.Bavail)*int64(st.Bsize)-2<<20), f.Close()))
	return f.Name()
}

func smallDisk(t *testing.T) string {
	dir, _ := testdisk.Small(t, 256<<20)
	return dir
}

// A platform cuts off an unhealthy container's clients, and only workers can free the disk.
func TestImageIsHealthyWithFullDisk(t *testing.T) {
	var check []string
	must(t, json.Unmarshal([]byte(regexp.MustCompile(`HEALTHCHECK .* CMD (.*)`).FindStringSubmatch(read(t, checkout, "Dockerfile"))[1]), &check))
	disk := smallDisk(t)
	server := harness.NewNode(t, filepath.Join(disk, "data"), harness.FreeAddress(t), "-admin", harness.FreeAddress(t))
	server.Start()
	harness.MustRun(t, "put", "mail", "hello", "-admin", server.HTTP)
	nearlyFill(t, disk)
	harness.Eventually(t, "the disk is full", func() bool {
		_, err := harness.Run(t, "health", "-admin", server.HTTP)
		return strings.Contains(harness.ErrText(err), "disk full")
	})
	harness.MustRun(t, append(check[1:], "-admin", server.HTTP)...)
	harness.MustDial(t, server.Addr).WantTaken("mail", "hello")
}

func TestStatefulSetWithFullDisks(t *testing.T) {
	resources := readManifest(t)
	c := resources["StatefulSet/qserver"].Spec.Template.Spec.Containers[0]
	var disks []string
	pods := newPods(t, resources, func() string {
		disks = append(disks, smallDisk(t))
		return disks[len(disks)-1]
	})
	for _, p := range pods {
		p.start()
	}
	awaitReady(t, pods, c)
	leads := func(p *pod) bool {
		var s cluster.Status
		out, err := p.exec("cluster", "-json")
		return err == nil && json.Unmarshal([]byte(out), &s) == nil && s.Role == "leader"
	}
	balancer := c.Readiness
	balancer.HTTPGet.Path = "/readyz"

	i := slices.IndexFunc(pods, func(p *pod) bool { return !leads(p) })
	fillers := []string{nearlyFill(t, disks[i])}
	harness.Eventually(t, "a follower with a full disk is not ready", func() bool { return !pods[i].passes(c.Readiness) })
	if !pods[i].passes(balancer) || !pods[i].passes(c.Liveness) {
		t.Error("the follower must stay live, and ready for load balancers")
	}
	harness.Eventually(t, "the follower is listed as a problem", func() bool {
		out, _ := pods[i].exec("top", "-json")
		return strings.Contains(out, `"kind":"follower"`) && strings.Contains(out, "disk full")
	})

	for _, disk := range slices.Delete(slices.Clone(disks), i, i+1) {
		fillers = append(fillers, nearlyFill(t, disk))
	}
	harness.Eventually(t, "only the leader is ready, although it refuses enqueues", func() bool {
		return !slices.ContainsFunc(pods, func(p *pod) bool { return p.passes(c.Readiness) != leads(p) }) &&
			slices.ContainsFunc(pods, func(p *pod) bool { return leads(p) && !p.passes(balancer) })
	})
	workers := c.Readiness
	workers.HTTPGet.Path = "/readyz?for=workers"
	harness.Eventually(t, "every node is ready for workers, and none for producers", func() bool {
		return !slices.ContainsFunc(pods, func(p *pod) bool { return p.passes(balancer) || !p.passes(workers) })
	})

	for _, filler := range fillers {
		must(t, os.Remove(filler))
	}
	awaitReady(t, pods, c)
}
