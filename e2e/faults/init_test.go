//go:build e2e

package faults

import (
	"maps"
	"os"
	"slices"

	"qserver/internal/testsupport/harness"
)

// setupDirectory is the output of qserver init. Nothing connects to its hosts.
var setupDirectory = &fixture{build: func(tr *trial) {
	tr.mustRun("init", "-dir", tr.path("setup"), "q1.localhost", "q2.localhost", "q3.localhost")
}}

// initNode must install the same files with the same permissions as on a working disk, if need be when it is repeated.
func initNode(tr *trial) {
	tr.load(setupDirectory)
	bundle, err := os.ReadFile(tr.path("setup", "bundle"))
	tr.must(err)

	args := []string{"init", "-node", "q1.localhost", "-root", tr.path("node")}
	install := func() { tr.must(tr.execute(string(bundle), []string{harness.Binary(tr.t)}, args...).err()) }
	tr.watch("node")
	install()
	model, err := saveFiles(tr.path("node"))
	tr.must(err)
	tr.must(os.RemoveAll(tr.path("node")))
	tr.must(os.Mkdir(tr.path("node"), 0o700))

	if _, succeeded := tr.injectCommand(string(bundle), args...); !succeeded {
		install()
	}

	// A killed command may leave temporary files as well.
	installed, err := saveFiles(tr.path("node"))
	tr.must(err)
	for _, want := range model {
		i := slices.IndexFunc(installed, func(file savedFile) bool { return file.name == want.name })
		switch {
		case i < 0:
			tr.t.Errorf("%s is missing", want.name)
		case installed[i].mode != want.mode:
			tr.t.Errorf("%s has the mode %v, want %v", want.name, installed[i].mode, want.mode)
		case !maps.Equal(installed[i].pages, want.pages):
			tr.t.Errorf("%s has %#v, want %#v", want.name, installed[i].pages, want.pages)
		}
	}
}
