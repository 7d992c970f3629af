//go:build e2e

package compat

import (
	"archive/zip"
	"bytes"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/tools/go/gcexportdata"

	"qserver/internal/testsupport/golden"
	"qserver/internal/testsupport/harness"
)

// changingConstant matches a change of the constants that mean "the newest format" and "all settings", or that are text for operators.
var changingConstant = regexp.MustCompile(`^- \./(storage/queue\.NewestFormat|storage/settings\.All|replication/cluster\.Advice): value changed`)

// recordAPI stores apidiff's export data, without source positions: they hold paths of the recording machine.
func recordAPI(t *testing.T, apidiff, release string) {
	path := filepath.Join(t.TempDir(), "api.zip")
	tool(t, releaseSource(t, release), apidiff, "-m", "-w", path, "qserver")
	in, err := zip.OpenReader(path)
	must(t, err)
	defer in.Close()
	var archive bytes.Buffer
	out := zip.NewWriter(&archive)
	for _, file := range in.File {
		name, isPackage := strings.CutSuffix(file.Name, ".x")
		if !isPackage {
			must(t, out.Copy(file))
		} else if !strings.Contains(name, "/internal/") {
			data, err := fs.ReadFile(in, file.Name)
			must(t, err)
			pkg, err := gcexportdata.Read(bytes.NewReader(data), token.NewFileSet(), map[string]*types.Package{}, name)
			must(t, err)
			w, err := out.Create(file.Name)
			must(t, err)
			must(t, gcexportdata.Write(w, token.NewFileSet(), pkg))
		}
	}
	must(t, out.Close())
	record(t, release, "api.zip", archive.Bytes())
}

func TestGoAPIIsCompatible(t *testing.T) {
	parallel(t)
	dir := t.TempDir()
	apidiff, current := filepath.Join(dir, "apidiff"), filepath.Join(dir, "api.zip")
	tool(t, moduleRoot, "go", "build", "-o", apidiff, "golang.org/x/exp/cmd/apidiff")
	tool(t, moduleRoot, apidiff, "-m", "-w", current, "qserver")

	release := harness.PreviousRelease()
	t.Run(release, func(t *testing.T) {
		if *golden.Update {
			recordAPI(t, apidiff, release)
		}

		changes := tool(t, ".", apidiff, "-m", "-incompatible", filepath.Join("testdata", release, "api.zip"), current)
		for line := range strings.Lines(string(changes)) {
			if change := strings.TrimSpace(line); !changingConstant.MatchString(change) {
				t.Error(change)
			}
		}
	})
}
