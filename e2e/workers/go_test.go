//go:build e2e

package workers

import (
	"archive/zip"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
)

func init() {
	register(subject{
		name:     "go",
		kind:     onGo,
		worker:   func(t *testing.T, o workerOptions) *exec.Cmd { return exec.Command(goApp(t), o.args("work")...) },
		producer: goProducer,
	})
}

func goProducer(t testing.TB, url string) *exec.Cmd {
	return exec.Command(goApp(t), "--url", url, "produce")
}

var goBuild struct {
	once sync.Once
	err  error
}

// goApp returns the program in testdata/go, built in a new module beside the package file.
func goApp(t testing.TB) string {
	file := harness.Package(t, "go")
	dir := filepath.Join(filepath.Dir(file), "app")
	goBuild.once.Do(func() { goBuild.err = goInstall(file, "testdata/go", dir) })
	if goBuild.err != nil {
		t.Fatal(goBuild.err)
	}
	return filepath.Join(dir, "app")
}

// goInstall builds the program in source, following the package's README. Without a proxy or module cache, any dependency
// is an error.
func goInstall(file, source, dir string) error {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return err
	}
	defer archive.Close()
	if err := errors.Join(os.CopyFS(dir, os.DirFS(source)), os.CopyFS(filepath.Join(dir, "third_party"), archive)); err != nil {
		return err
	}
	cmd := exec.Command("sh", "-ec", `go mod init app
		go mod edit -replace qserver/clients/go=./third_party/qserver-go
		go mod tidy
		go build -buildvcs=false
		go build qserver/clients/go/...`)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOPROXY=off", "GOWORK=off", "GOMODCACHE="+filepath.Join(dir, "_modules"))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("installing the Go package: %w\n%s", err, out)
	}
	return nil
}
