//go:build e2e

package workers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
)

func init() {
	producer := func(t testing.TB, url string) *exec.Cmd { return nodeCommand(t, "node", "producer.mjs", url) }
	register(subject{
		name: "node",
		kind: onNode,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			return nodeCommand(t, "node_modules/.bin/qserver-worker", o.args("jobs.js")...)
		},
		producer: producer,
	})
	register(subject{
		name: "node-function",
		kind: onNodeFunction,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			// A single slot would share no connections.
			slots := cmp.Or(o.concurrency, 2)
			options, err := json.Marshal(struct {
				URL      string   `json:"url"`
				Queues   []string `json:"queues"`
				Slots    int      `json:"concurrency"`
				Lease    int      `json:"lease,omitempty"`
				Backoff  int      `json:"backoff,omitempty"`
				Shutdown int      `json:"shutdownTimeout,omitempty"`
				Name     string   `json:"name,omitempty"`
			}{o.url, o.queues, slots, o.lease, o.backoff, o.shutdownTimeout, o.name})
			if err != nil {
				t.Fatal(err)
			}

			// Jobs block the event loop, unless the scenario needs several to run at once.
			handler := "work"
			if o.concurrency > 1 {
				handler = "workAsync"
			}
			return nodeCommand(t, "node", "inline.js", handler, string(options))
		},
		producer: producer,
		lacks:    map[feature]string{jobTimeout: "a function is abandoned, not stopped; the package's tests cover that"},
	})
}

var nodeInstall struct {
	sync.Once
	err error
}

// nodeCommand runs a program in a copy of testdata/node with the tarball installed.
func nodeCommand(t testing.TB, program string, args ...string) *exec.Cmd {
	t.Helper()
	tarball := harness.Package(t, "node")
	dir := filepath.Join(filepath.Dir(tarball), "app")
	nodeInstall.Do(func() {
		if nodeInstall.err = os.CopyFS(dir, os.DirFS("testdata/node")); nodeInstall.err != nil {
			return
		}
		npm := exec.Command("npm", "install", "--offline", "--no-audit", "--no-update-notifier", "--prefix", dir, "file:"+tarball)
		if out, err := npm.CombinedOutput(); err != nil {
			nodeInstall.err = fmt.Errorf("npm install: %w\n%s", err, out)
		}
	})
	if nodeInstall.err != nil {
		t.Fatal(nodeInstall.err)
	}
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env = dir, harness.Environ()
	return cmd
}

func nodeRun(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", cmd, err, out)
	}
}

// TestNodePackage runs the files of "npm test". It also runs in the source trees of releases, which may keep them in testdata.
func TestNodePackage(t *testing.T) {
	t.Parallel()
	node := harness.Need(t, "node", "-e", "", "node")
	if _, err := os.Stat("testdata/node/api.mjs"); err == nil {
		s := harness.StartProgram(t, harness.Binary(t), "-allow-flush-all", "-max-item-size", "64KiB")
		t.Run("api", func(t *testing.T) { nodeRun(t, nodeCommand(t, "node", "api.mjs", s.Addr)) })
		return
	}

	files, _ := filepath.Glob("../../clients/node/test/*.test.*js")
	if len(files) == 0 {
		t.Fatal("the package has no tests")
	}
	for _, file := range files {
		name, _, _ := strings.Cut(filepath.Base(file), ".")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(node, file) // from the package's directory, the path is the same
			cmd.Dir, cmd.Env = "../../clients/node", append(harness.Environ(), "QSERVER_BIN="+harness.Binary(t))
			harness.RunSuite(t, cmd)
		})
	}
}

func TestNodeTypes(t *testing.T) {
	t.Parallel()
	modules := filepath.Join(harness.ToolsDir(), "node_modules")
	tsc := harness.Need(t, "TypeScript", "--version", "--strict", filepath.Join(modules, ".bin", "tsc"))
	nodeRun(t, nodeCommand(t, tsc, "--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", "--lib", "esnext",
		"--typeRoots", filepath.Join(modules, "@types"), "--types", "node", "types.mts"))
}
