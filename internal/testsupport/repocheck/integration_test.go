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

// listLines returns the fields of each line in one of the lists under scripts, without its comments and empty lines.
func listLines(t *testing.T, name string) (lines [][]string) {
	for line := range strings.Lines(read(t, name)) {
		if fields := strings.Fields(line); len(fields) > 0 && !strings.HasPrefix(line, "#") {
			lines = append(lines, fields)
		}
	}
	return lines
}

// scripts/test passes one pattern of names to all e2e packages, and one to all others. It runs the integration tests only in the
// listed packages, so a test of the same name in another package would run in neither command.
func TestIntegrationListNamesExactlyItsTests(t *testing.T) {
	tests := testsByPackage(t)
	listed := make(map[string][]string)
	for _, fields := range listLines(t, "scripts/integration-tests") {
		pkg, names := fields[0], fields[1:]
		if slices.Equal(names, []string{"*"}) {
			names = tests[pkg]
		}
		if len(names) == 0 {
			t.Errorf("the line %q lists no test", fields)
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

// go test passes if its pattern matches nothing, so a mistake in the list would silently drop a repetition.
func TestMatrixListNamesPartsAndTests(t *testing.T) {
	tests := testsByPackage(t)
	parts := strings.Fields(regexp.MustCompile(`matrix_parts='(.*)'`).FindStringSubmatch(read(t, "scripts/test"))[1])
	for _, fields := range listLines(t, "scripts/matrix-tests") {
		if len(fields) < 3 || !slices.Contains(parts, fields[0]) {
			t.Fatalf("the line %q should have one of the parts %s, a package and tests", fields, parts)
		}
		for _, name := range fields[2:] {
			if !slices.Contains(tests[fields[1]], name) {
				t.Errorf("%s has no %s: update scripts/matrix-tests", fields[1], name)
			}
		}
	}
}
