package harness

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/testmode"
)

// toolMissing is the exit status of a script that lacks a tool.
const toolMissing = 69

type clientPackage struct {
	once      sync.Once
	dir, file string
	err       error
}

var packages sync.Map // by language, a *clientPackage

// Package returns the path of the package file of a directory under clients/. The file is built once per test package, and
// is alone in its directory.
func Package(t testing.TB, language string) string {
	t.Helper()

	entry, _ := packages.LoadOrStore(language, &clientPackage{})
	pkg := entry.(*clientPackage)
	pkg.once.Do(func() { pkg.err = pkg.build(language) })
	if exit, ok := errors.AsType[*exec.ExitError](pkg.err); ok {
		if exit.ExitCode() == toolMissing {
			testmode.Missing(t, "%s", exit.Stderr)
		}
		t.Logf("%s", exit.Stderr)
	}
	if pkg.err != nil {
		t.Fatalf("building the %s package: %v", language, pkg.err)
	}

	return pkg.file
}

// build runs scripts/build-packages for one language. It sets p.dir and p.file to where the result is.
func (p *clientPackage) build(language string) error {
	goMod, err := commandOutput(".", "go", "env", "GOMOD")
	if err != nil {
		return err
	}
	moduleRoot := filepath.Dir(string(goMod))

	p.dir, err = os.MkdirTemp("", "qserver-package")
	if err != nil {
		return err
	}

	script := filepath.Join(moduleRoot, "scripts", "build-packages")
	out, err := exec.Command(script, p.dir, language).Output()
	p.file = strings.TrimSpace(string(out))
	return err
}

func removePackages() {
	for _, pkg := range packages.Range {
		os.RemoveAll(pkg.(*clientPackage).dir)
	}
}
