//go:build e2e

package workers

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// documented returns the page's first shell block that contains the text, without the command that builds the package.
func documented(t *testing.T, page, text string) (script string) {
	t.Helper()
	for _, b := range harness.CodeBlocks(t, "../../"+page) {
		if b.Language == "sh" && strings.Contains(b.Text, text) {
			return strings.ReplaceAll(b.Text, "scripts/build-packages", ":")
		}
	}
	t.Fatalf("%s has no shell block with %q", page, text)
	return ""
}

// withPackage returns a new directory that has the package file in dist.
func withPackage(t *testing.T, language string) string {
	t.Helper()
	file, dir := harness.Package(t, language), t.TempDir()
	if err := harness.RunIn(dir, []string{"sh", "-ec", `mkdir dist && cp "$0" dist`, file}); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestWheelInstallsAsDocumented(t *testing.T) {
	t.Parallel()
	dir := withPackage(t, "python")
	python := harness.Need(t, "pip and venv", "-c", "import pip, venv", "/usr/bin/python3", "python3")
	script := `"$0" -m venv --without-pip --system-site-packages venv
		pip() { venv/bin/python -m pip "$@"; }
		` + documented(t, "docs/upgrading.md", "pip uninstall") + `
		venv/bin/qserver-worker --help
		venv/bin/python -c 'import importlib.metadata as m, qserver
assert qserver.URL.parse("a?prefix=shop.").prefix
assert [d.name for d in m.distributions() if d.name.startswith("qserver")] == ["qserver-client"]'
		` + documented(t, "clients/python/README.md", "pip install dist/")
	if err := harness.RunIn(dir, []string{"sh", "-ec", script, python}, "PIP_NO_INDEX=1", "PIP_NO_CACHE_DIR=1"); err != nil {
		t.Error(err)
	}
}

// RubyGems has an unrelated gem named qserver, with a higher version. An installed one stands in for it.
func TestGemfileIgnoresTheUnrelatedGem(t *testing.T) {
	t.Parallel()
	dir := withPackage(t, "ruby")
	const other = `Gem::Specification.new { |s| s.name, s.version, s.summary, s.authors = "qserver", "1.0.0", "unrelated", ["x"] }`
	if err := os.WriteFile(filepath.Join(dir, "other.gemspec"), []byte(other), 0o600); err != nil {
		t.Fatal(err)
	}
	script := `gem build other.gemspec && gem install --local qserver-1.0.0.gem && rm other.gemspec
		touch Gemfile
		` + documented(t, "clients/ruby/README.md", "gem unpack") + `
		bundle install --local
		bundle exec ruby -e 'Bundler.require; Qserver::Client.new("127.0.0.1")'
		bundle exec qserver-worker --help`
	if err := harness.RunIn(dir, harness.Stable.Argv(t, "sh", "-ec", script), "GEM_HOME="+filepath.Join(dir, "gems")); err != nil {
		t.Error(err)
	}
}
