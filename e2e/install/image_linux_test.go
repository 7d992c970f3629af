//go:build e2e

package install

import (
	"encoding/json"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestImage builds the image's files with the Dockerfile's commands, and runs its entry point and health check in a chroot of them.
func TestImage(t *testing.T) {
	t.Parallel()
	j := newJail(t)
	dockerfile := read(t, checkout, "Dockerfile")
	instruction := func(pattern string) string {
		m := regexp.MustCompile(`(?m)^` + pattern + `$`).FindStringSubmatch(dockerfile)
		if m == nil {
			t.Fatalf("the Dockerfile has no %s", pattern)
		}
		return m[1]
	}
	user, volume := instruction("USER (.*)"), instruction("VOLUME (.*)")
	command := func(pattern string, env ...string) *exec.Cmd {
		var argv []string
		must(t, json.Unmarshal([]byte(instruction(pattern)), &argv))
		cmd := j.command(t, user, argv...)
		cmd.Env = append(strings.Fields(instruction("ENV (.*)")), env...)
		return cmd
	}
	const entryPoint, healthCheck = "ENTRYPOINT (.*)", "HEALTHCHECK .* CMD (.*)"
	if strings.HasPrefix(user, "0") {
		t.Errorf("the image runs as %s", user)
	}
	contains(t, read(t, checkout, "go.mod"), "\ngo "+instruction(`FROM .*golang:(\S+) AS build`))
	contains(t, output(t, shell(checkout, "unset BUILDPLATFORM; echo "+instruction(`FROM --platform=(\S+) .*`))), "linux")

	released(t, "SHA256SUMS") // fills the build cache; building at the same time would compile everything twice
	build := strings.NewReplacer(" /image", ` "$1"`, "mkdir /volume", `mkdir -p "$2"`).Replace(instruction("RUN (.*image-root.*)"))
	source := clone(t, t.TempDir())
	commit := output(t, shell(source, "git rev-parse HEAD"))[:12]
	output(t, shell(source, `shopt -s globstar; rm -rf $(sed -n 's|^.|./&|p' .dockerignore); `+instruction("RUN (git .*)")))
	output(t, shell(source, build, string(j), j.path(volume)))
	contains(t, output(t, exec.Command(j.path("/usr/bin/qserver"), "version")), "+"+commit+" ")
	output(t, exec.Command("chown", instruction(`COPY .*--chown=(\S+) /volume `+volume), j.path(volume)))

	check := command(entryPoint)
	check.Args = append(check.Args, "config")
	if out, _ := check.CombinedOutput(); check.ProcessState.ExitCode() != 77 {
		t.Errorf("without authentication: %v, want exit status 77\n%s", check.ProcessState, out)
	}

	file := j.path(instruction("ENV QSERVER_CONFIG=(.*)"))
	write(t, file, onFreePorts(t).Replace(read(t, file)))
	server := start(t, command(entryPoint, "QSERVER_INSECURE=on"))
	output(t, command(healthCheck))
	harness.MustRun(t, "put", "mail", "hello", "-admin", server.HTTP)
	harness.MustRun(t, "cron", "add", "report", "0 3 1 1 * Europe/Berlin", "-queue", "reports", "-body", "run", "-admin", server.HTTP)
	server.Stop()
	check = command(healthCheck)
	if out, _ := check.CombinedOutput(); check.ProcessState.ExitCode() != 1 {
		t.Errorf("health check of a stopped server: %v, want exit status 1\n%s", check.ProcessState, out)
	}

	server = start(t, command(entryPoint, "QSERVER_INSECURE=on"))
	contains(t, server.Logged("qserver starts", "data"), volume)
	harness.MustDial(t, server.Addr).WantTaken("mail", "hello")
}
