//go:build e2e

package install

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/config"
	"qserver/e2e/support/harness"
)

// blockWith returns the first code block of a page that contains text.
func blockWith(t *testing.T, page, text string) string {
	t.Helper()
	blocks := harness.CodeBlocks(t, page)
	i := slices.IndexFunc(blocks, func(b harness.CodeBlock) bool { return strings.Contains(b.Text, text) })
	if i < 0 {
		t.Fatalf("%s has no example with %q", page, text)
	}
	return blocks[i].Text
}

// checkConsole runs each "$ COMMAND" of a block in dir, with bin on the PATH. In its output, … stands for any text.
func checkConsole(t *testing.T, dir, bin, block string) {
	t.Helper()
	for _, example := range strings.Split("\n"+block, "\n$ ")[1:] {
		command, want, _ := strings.Cut(example, "\n")
		out, _ := shell(dir, "PATH=$1:$PATH; "+command, bin).CombinedOutput()
		got := strings.TrimSpace(strings.ReplaceAll(string(out), "\r", ""))
		pattern := strings.NewReplacer("…", ".*", " ", " +").Replace(regexp.QuoteMeta(regexp.MustCompile(" +").ReplaceAllString(strings.TrimSpace(want), " ")))
		if !regexp.MustCompile("^" + pattern + "$").MatchString(got) {
			t.Errorf("%s: got\n%s\nwant\n%s", command, got, want)
		}
	}
}

func TestInstallFromClone(t *testing.T) {
	t.Parallel()
	need(t, "nc")
	source, bin, elsewhere := clone(t, filepath.Join(t.TempDir(), "qserver")), t.TempDir(), t.TempDir()
	install := shell(source, blockWith(t, filepath.Join(source, "docs/install.md"), "go install"))
	released(t, "SHA256SUMS") // With the settings of packaging/build, the clone reuses its compiled packages.
	install.Env = append(install.Env, "GOBIN="+bin, "CGO_ENABLED=0", "GOFLAGS=-trimpath -gcflags=all=-dwarf=false")
	output(t, install)
	example := blockWith(t, filepath.Join(source, "README.md"), "$ printf")
	must(t, os.RemoveAll(source))

	cmd := exec.Command(filepath.Join(bin, "qserver"), "-listen", harness.AnyPort, "-admin", harness.AnyPort)
	cmd.Dir, cmd.Env = elsewhere, harness.Environ()
	server := start(t, cmd)
	contains(t, example, "11211", "STORED")
	checkConsole(t, elsewhere, bin, strings.ReplaceAll(example, "11211", server.Port()))
	contains(t, string(server.Fetch(t, "/api/v1/openapi.yaml")), "openapi:")
	server.Stop()
}

func TestConfigurationExamples(t *testing.T) {
	t.Parallel()
	dir, examples := t.TempDir(), 0
	for _, b := range harness.CodeBlocks(t, filepath.Join(checkout, "docs/configuration.md")) {
		if b.File != "" {
			write(t, filepath.Join(dir, b.File), b.Text)
		} else if b.Language == "console" {
			checkConsole(t, dir, filepath.Dir(harness.Binary(t)), b.Text)
			examples++
		}
	}
	if examples == 0 {
		t.Error("the page has no examples")
	}
}

func TestManPage(t *testing.T) {
	t.Parallel()
	need(t, "mandoc")
	page := filepath.Join(t.TempDir(), "qserver.1")
	write(t, page, harness.MustRun(t, "man"))
	text := regexp.MustCompile(".\b").ReplaceAllString(output(t, exec.Command("mandoc", "-Tutf8", "-Werror", page)), "")
	for _, f := range config.Flags() {
		contains(t, text, " "+strings.TrimSpace("-"+f.Name+" "+f.Unit))
	}
	for _, command := range regexp.MustCompile(`(?m)^  qserver ([a-z]+) `).FindAllStringSubmatch(harness.MustRun(t, "help"), -1) {
		contains(t, text, "qserver "+command[1])
	}
	contains(t, text, `printf 'set mail 0 0 5\r\nhello`)
}

func TestZshCompletionAutoloads(t *testing.T) {
	t.Parallel()
	need(t, "zsh")
	dir := t.TempDir()
	write(t, filepath.Join(dir, "_qserver"), harness.MustRun(t, "completion", "zsh"))
	const firstTab = `path=($2 $path) fpath=($1) words=(qserver stat) CURRENT=2; compadd() { print $found }; autoload _qserver; _qserver`
	contains(t, output(t, exec.Command("zsh", "-fc", firstTab, "zsh", dir, filepath.Dir(harness.Binary(t)))), "status")
}
