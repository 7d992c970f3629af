//go:build e2e

package faults

import (
	"maps"
	"os"
	"slices"
	"strings"

	"qserver/e2e/support/harness"
)

// setupDirectory is the output of qserver init. Nothing connects to its hosts.
var setupDirectory = &fixture{build: func(tr *trial) {
	tr.mustRun("init", "-dir", tr.path("setup"), "q1.localhost", "q2.localhost", "q3.localhost")
}}

// initNode must install the same files with the same permissions as on a working disk, if need be when it is repeated.
func initNode(tr *trial) {
	tr.load(setupDirectory)
	bundle := readSetupBundle(tr)

	args := initNodeArgs(tr)
	install := func() { tr.must(tr.execute(bundle, []string{harness.Binary(tr.t)}, args...).err()) }
	tr.watch("node")
	install()
	model, err := saveFiles(tr.path("node"))
	tr.must(err)
	tr.must(os.RemoveAll(tr.path("node")))
	tr.must(os.Mkdir(tr.path("node"), 0o700))

	if _, succeeded := tr.injectCommand(bundle, args...); !succeeded {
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

// outdatedNode is an installed node, and a setup directory that has since got another user, CA and setting.
var outdatedNode = &fixture{build: func(tr *trial) {
	tr.load(setupDirectory)
	tr.must(tr.execute(readSetupBundle(tr), []string{harness.Binary(tr.t)}, initNodeArgs(tr)...).err())

	tr.mustRun("passwd", "-token", tr.path("setup", "users"), "ann")
	tr.must(os.Remove(tr.path("setup", "ca.pem")))
	tr.must(os.Remove(tr.path("setup", "ca-key.pem")))
	tr.must(os.WriteFile(tr.path("setup", "settings.yaml"), []byte("sync: always\n"), 0o644))
	tr.mustRun("init", "-dir", tr.path("setup"))
}}

// updateNode must leave all of a node's files old or all of them new, and a repetition must complete it.
func updateNode(tr *trial) {
	tr.load(outdatedNode)
	bundle := readSetupBundle(tr)
	args := append(initNodeArgs(tr), "-update")
	tr.watch("node")
	before := readNodeFiles(tr)

	output, succeeded := tr.injectCommand(bundle, args...)
	afterFault := readNodeFiles(tr)
	if !succeeded {
		tr.must(tr.execute(bundle, []string{harness.Binary(tr.t)}, args...).err())
	}

	updated := readNodeFiles(tr)
	for name, content := range updated {
		if content == before[name] {
			tr.t.Errorf("%s was not updated", name)
		}
	}

	saysUnchanged := noChange.MatchString(output) || strings.Contains(output, "keeps its previous")
	switch {
	case saysUnchanged && !maps.Equal(afterFault, before):
		tr.t.Errorf("the update says that it changed nothing, but the files are %q, want %q", afterFault, before)
	case !maps.Equal(afterFault, before) && !maps.Equal(afterFault, updated):
		tr.t.Errorf("the files are %q, want either %q or %q", afterFault, before, updated)
	}
}

// readNodeFiles returns the mode and content of the files that updateNode changes, as a server finds them.
func readNodeFiles(tr *trial) map[string]string {
	files := make(map[string]string)
	for _, name := range []string{"users", "ca.pem", "ca-key.pem", "qserver.yaml", "revision"} {
		path := tr.path("node", "etc", "qserver", name)
		info, err := os.Stat(path)
		tr.must(err)
		content, err := os.ReadFile(path)
		tr.must(err)
		files[name] = info.Mode().String() + " " + string(content)
	}
	return files
}

func readSetupBundle(tr *trial) string {
	bundle, err := os.ReadFile(tr.path("setup", "bundle"))
	tr.must(err)
	return string(bundle)
}

func initNodeArgs(tr *trial) []string {
	return []string{"init", "-node", "q1.localhost", "-root", tr.path("node")}
}
