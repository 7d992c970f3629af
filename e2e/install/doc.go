// Package install tests the ways to install qserver: the release files, the system packages, the container image, the Kubernetes
// manifest and a source checkout. Tests that use chroot, or boot hosts with scripts/test-hosts, need root.
//
//	go test -tags e2e -count=1 ./e2e/install
//
// They build only the host's target. At full size, they build every target, repeat that with an empty build cache, boot hosts with
// systemd, and run the chart's pods.
package install
