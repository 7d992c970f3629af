//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/harness"
)

// fugit returns a variable that lets an environment load the host's Fugit, because Debian's newer releases do not package it.
// The files are copied, since an environment hides the host's /usr.
func fugit(t *testing.T) string {
	t.Helper()
	ruby, dir := harness.Need(t, "Fugit", "-e", `require "fugit"`, "ruby"), t.TempDir()
	const script = `%w[fugit et-orbi raabro].each { |name| FileUtils.cp_r(Dir["#{$".grep(%r{/#{name}\.rb\z})[0][..-4]}{,.rb}"], ARGV[0]) }`
	if out, err := exec.Command(ruby, "-rfugit", "-rfileutils", "-e", script, dir).CombinedOutput(); err != nil {
		t.Fatalf("copying Fugit: %v\n%s", err, out)
	}
	return "RUBYLIB=" + dir
}

// TestRailsMigration follows docs/rails-migration.md, with the page's script for Sidekiq.
func TestRailsMigration(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "move_sidekiq.rb")
	for _, block := range harness.CodeBlocks(t, "../../docs/rails-migration.md") {
		if block.File == filepath.Base(script) {
			if err := os.WriteFile(script, []byte(block.Text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	redis := harness.StartRedis(t, harness.FreeAddress(t), t.TempDir())
	s := harness.StartProduction(t).Follower()
	cmd := rubyCommand(t, harness.Stable, clientURL(t, s), "ruby", "rails_migration_test.rb")
	cmd.Env = append(cmd.Env, "QSERVER_ADMIN=:"+s.HTTPPort(), "REDIS_URL=redis://"+redis.Addr, "TEST_MOVE="+script, fugit(t))
	runMinitest(t, cmd)
}
