//go:build e2e

package compat

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/golden"
	"qserver/e2e/support/harness"
)

var configLine = regexp.MustCompile(`(?m)^([a-z-]+): *(.*?) *# (.*)$`)

// varyingDefaults lists the keys whose default depends on the working directory or on a container's memory limit, or is the newest format.
var varyingDefaults = []string{"max-format", "data", "memory", "body-memory", "max-item-size"}

type setting struct{ value, source string }

func parseConfig(text string) map[string]setting {
	settings := make(map[string]setting)
	for _, m := range configLine.FindAllStringSubmatch(text, -1) {
		settings[m[1]] = setting{m[2], m[3]}
	}
	return settings
}

// Every key of the previous release keeps its default, and can still be set in a file and in the environment.
func TestConfigurationStillWorks(t *testing.T) {
	parallel(t)
	defaults := parseConfig(mustRun(t, harness.Binary(t), "config", os.DevNull))
	interfaceTest(t, func(t *testing.T, p promise) {
		if *golden.Update {
			text := mustRun(t, previousBinary(t), "config", os.DevNull)
			record(t, previous, "qserver.yaml", regexp.MustCompile(`(?m)^data: .*# `).ReplaceAll([]byte(text), []byte("data: qserver-data # ")))
		}
		text := configLine.ReplaceAllStringFunc(string(recorded(t, previous, "qserver.yaml")), func(line string) string {
			key, _, _ := strings.Cut(line, ":")
			if _, exists := defaults[key]; !exists && p.excuses(key) {
				return ""
			}
			return line
		})
		want := parseConfig(text)
		if len(want) == 0 {
			t.Fatal("the recording has no keys")
		}
		fromFile := parseConfig(mustRun(t, harness.Binary(t), "config", tempFile(t, "qserver.yaml", text)))
		for key, w := range want {
			mayDiffer := slices.Contains(varyingDefaults, key) || p.excuses(key)
			if got, ok := defaults[key]; !ok || (got.value != w.value && !mayDiffer) {
				t.Errorf("the default of %s is %+v, want %q", key, got, w.value)
			}
			if w.value == "" {
				continue
			}
			if got := fromFile[key]; !strings.Contains(got.source, "qserver.yaml:") || got.value != w.value && key != "data" {
				t.Errorf("%s from the file is %+v, want %q", key, got, w.value)
			}
			variable := "QSERVER_" + strings.ToUpper(strings.ReplaceAll(key, "-", "_"))
			out, err := harness.Command{Args: []string{"config", os.DevNull}, Env: []string{variable + "=" + w.value}}.Run(t)
			if got := parseConfig(out)[key]; got.source != variable {
				t.Errorf("%s from %s is %+v: %v", key, variable, got, err)
			}
		}
	})
}
