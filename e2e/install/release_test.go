//go:build e2e

package install

import (
	"crypto/sha256"
	"debug/buildinfo"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/testmode"
)

func targets() []string {
	if testmode.Full() {
		return []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64", "clients"}
	}
	return []string{runtime.GOOS + "/" + runtime.GOARCH}
}

var releasing sync.Mutex

// released returns the one file of the shared release that matches a pattern.
func released(t *testing.T, pattern string) string {
	t.Helper()
	releasing.Lock()
	defer releasing.Unlock()
	dist := filepath.Join(scratch, "dist")
	if _, err := os.Stat(filepath.Join(dist, "SHA256SUMS")); err != nil {
		output(t, shell(clone(t, t.TempDir()), `GOGC=400 scripts/release "$@"`, append([]string{dist}, targets()...)...))
	}
	files, err := filepath.Glob(filepath.Join(dist, pattern))
	if len(files) != 1 {
		t.Fatalf("%s matches %q (%v), want one file", pattern, files, err)
	}
	return files[0]
}

func TestReleaseChecksums(t *testing.T) {
	t.Parallel()
	output(t, shell(filepath.Dir(released(t, "SHA256SUMS")), "sha256sum -c SHA256SUMS"))
}

func TestReleaseIsReproducible(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	sums := released(t, "SHA256SUMS")

	source := clone(t, filepath.Join(t.TempDir(), "another place"))
	// Like Debian's, this GOROOT has no license files.
	goroot := t.TempDir()
	output(t, shell(source, `ln -s "$(go env GOROOT)"/* "$1"; rm -f "$1"/{LICENSE,PATENTS}`, goroot))
	again := shell(source, `umask 077; PATH=$GOROOT/bin:$PATH scripts/release dist "$@"`, targets()...)
	again.Env = append(again.Env, "GOROOT="+goroot, "TZ=Asia/Tokyo", "GOFLAGS=-tags=other", "CGO_ENABLED=1", "GOCACHE="+t.TempDir())
	output(t, again)
	if first, second := read(t, sums), read(t, source, "dist/SHA256SUMS"); first != second {
		t.Errorf("two builds differ:\n%s\n%s", first, second)
	}
}

func TestReleaseRefuses(t *testing.T) {
	t.Parallel()
	need(t, "gzip", "sha256sum", "tar")
	source := clone(t, t.TempDir())
	write(t, filepath.Join(source, "new.go"), "")
	contains(t, output(t, shell(source, `for args in dist docs 'dist linux'; do scripts/release $args || echo "exit $?"; done; test ! -e dist`)),
		"changes first:\n?? new.go\nexit 1", "docs is not empty\nexit 1", "darwin/arm64\nexit 64")
}

// If the sample differs between two packages, dpkg stops an upgrade at a prompt on every host that has edited its copy.
func TestSampleConfigurationNeverChanges(t *testing.T) {
	const want = "2370228e72658ff1ecc66ea8e98ed293a050a3c81933537607c9ab2d399d1b2f"
	sample := read(t, checkout, "packaging/qserver.yaml")
	if got := fmt.Sprintf("%x", sha256.Sum256([]byte(sample))); got != want {
		t.Errorf("packaging/qserver.yaml has the SHA-256 %s, want %s as in 1.5: put the change in the manual instead", got, want)
	}
}

// checkManual checks that dir has the alert rules, and every file of the manual. A release changes only the chart's
// version, and a package adds its copyright file.
func checkManual(t *testing.T, dir string) {
	t.Helper()
	contains(t, read(t, dir, "scripts/monitoring/alerts.yml"), "docs/alerts.md")
	contains(t, read(t, dir, "packaging/helm/alerts.yml"), "docs/alerts.md")
	output(t, shell(checkout, `packaging/copy-manual "$1"; diff -r -x Chart.yaml -x copyright "$1" "$2"`, t.TempDir(), dir))
}

func TestReleasedChart(t *testing.T) {
	t.Parallel()
	chart := released(t, "qserver-chart-*.tgz")
	contains(t, read(t, released(t, "SHA256SUMS")), filepath.Base(chart))

	version := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(chart), "qserver-chart-"), ".tgz")
	helm := runtimeProgram(t, "helm", "helm")
	contains(t, output(t, exec.Command(helm, "show", "chart", chart)), "version: "+version, "appVersion: "+version)
	output(t, exec.Command(helm, "lint", "--strict", "--set", "image=qserver", chart))

	rendered, err := helmTemplate(t, chart, "--set", "monitoring.enabled=true")
	must(t, err)
	contains(t, rendered, "alert: QserverDown")
}

func TestReleaseArchives(t *testing.T) {
	t.Parallel()
	for _, target := range targets() {
		goos, goarch, ok := strings.Cut(target, "/")
		if !ok {
			for _, pattern := range []string{"*.whl", "*.gem", "qserver-[^c]*.tgz", "qserver-php-*.zip", "qserver-go-*.zip"} {
				released(t, pattern)
			}
			continue
		}
		dir := t.TempDir()
		output(t, exec.Command("tar", "-xzf", released(t, "*-"+goos+"-"+goarch+".tar.gz"), "-C", dir, "--strip-components=1"))
		info, err := buildinfo.ReadFile(filepath.Join(dir, "qserver"))
		must(t, err)
		contains(t, info.String(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0", "vcs.modified=false")
		checkManual(t, filepath.Join(dir, "manual"))
		licenses := read(t, dir, "THIRD-PARTY-LICENSES")
		contains(t, licenses, "Go "+info.GoVersion+": LICENSE", "Mozilla Public License")
		for _, module := range info.Deps {
			if !strings.Contains(licenses, "= "+module.Path+"@"+module.Version+": ") {
				t.Errorf("%s: no license of %s", target, module.Path)
			}
		}
		if goos == "linux" {
			file, err := elf.Open(filepath.Join(dir, "qserver"))
			must(t, err)
			if file.Close(); file.Section(".interp") != nil {
				t.Errorf("%s is linked dynamically", target)
			}
			released(t, "*_"+goarch+".deb")
		}
	}
}
