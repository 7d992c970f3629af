package repocheck

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func testsByPackage(t *testing.T) map[string][]string {
	testFunction := regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\)`)
	tests := make(map[string][]string)
	for name, source := range goFiles(t) {
		for _, m := range testFunction.FindAllStringSubmatch(source, -1) {
			tests[path.Dir(name)] = append(tests[path.Dir(name)], m[1])
		}
	}
	return tests
}

// scripts/test passes one pattern of names to all e2e packages, and one to all others. It runs the integration tests only in the
// listed packages, so a test of the same name in another package would run in neither command.
func TestIntegrationListNamesExactlyItsTests(t *testing.T) {
	tests := testsByPackage(t)
	listed := make(map[string][]string)
	for line := range strings.Lines(read(t, "scripts/integration-tests")) {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(line, "#") {
			continue
		}
		pkg, names := fields[0], fields[1:]
		if slices.Equal(names, []string{"*"}) {
			names = tests[pkg]
		}
		if len(names) == 0 {
			t.Errorf("the line %q lists no test", line)
		}
		listed[pkg] = append(listed[pkg], names...)
	}
	for pkg, names := range listed {
		for _, name := range names {
			if !slices.Contains(tests[pkg], name) {
				t.Errorf("%s has no %s: update scripts/integration-tests", pkg, name)
			}
			for other := range tests {
				if within(other, "e2e") == within(pkg, "e2e") && slices.Contains(tests[other], name) && !slices.Contains(listed[other], name) {
					t.Errorf("%s of %s has the name of an integration test of %s: rename it", name, other, pkg)
				}
			}
		}
	}
}
