package repocheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// goroutineStarters are the names of the standard library's functions and methods that run code in another goroutine.
var goroutineStarters = []string{"Go", "AfterFunc", "Parallel", "NewServer", "NewTLSServer", "NewUnstartedServer", "Serve"}

// startsGoroutine reports whether a file has a go statement, or calls one of goroutineStarters.
func startsGoroutine(file *ast.File) bool {
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.GoStmt:
			return true
		case *ast.CallExpr:
			if callee, ok := node.Fun.(*ast.SelectorExpr); ok && slices.Contains(goroutineStarters, callee.Sel.Name) {
				return true
			}
		}
	}
	return false
}

// concurrentFile returns a file that may start a goroutine in the tests of a package, or "" if there is none. It also searches the
// imported packages of this module, apart from their tests. sources has the text of each Go file.
func concurrentFile(t *testing.T, sources map[string]string, tested string) string {
	packages := []string{tested}
	for i := 0; i < len(packages); i++ {
		for name, source := range sources {
			isOtherTest := packages[i] != tested && strings.HasSuffix(name, "_test.go")
			if path.Dir(name) != packages[i] || isOtherTest {
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			if startsGoroutine(file) {
				return name
			}
			for _, spec := range file.Imports {
				quoted, _ := strconv.Unquote(spec.Path.Value)
				if imported, ok := strings.CutPrefix(quoted, "qserver/"); ok && !slices.Contains(packages, imported) {
					packages = append(packages, imported)
				}
			}
		}
	}
	return ""
}

// The tests of these packages run without the race detector.
func TestSequentialPackagesStartNoGoroutine(t *testing.T) {
	sources := goFiles(t)
	for _, fields := range listLines(t, "scripts/sequential-packages") {
		if file := concurrentFile(t, sources, fields[0]); file != "" {
			t.Errorf("%s starts a goroutine: remove %s from scripts/sequential-packages", file, fields[0])
		}
	}
}

func TestConcurrentFileFollowsImports(t *testing.T) {
	sources := map[string]string{
		"plain/a.go":         `package plain; import _ "qserver/parallel"`,
		"parallel/a_test.go": `package parallel; func f() { t.Parallel() }`,
		"importer/a_test.go": `package importer; import _ "qserver/starter"`,
		"starter/a.go":       `package starter; func f() { go f() }`,
	}
	for tested, want := range map[string]string{"plain": "", "parallel": "parallel/a_test.go", "importer": "starter/a.go"} {
		if got := concurrentFile(t, sources, tested); got != want {
			t.Errorf("%s: got %q, want %q", tested, got, want)
		}
	}
}
