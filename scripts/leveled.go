//go:build ignore

// Command leveled lists the tests that depend on QSERVER_TEST_LEVEL, because they have two sizes or need a tool. The others do the same
// work at every level, so CI runs them only once. It prints a directory and a test's name on each line.
//
//	go run scripts/leveled.go DIRECTORY…
//
// It follows references by name, without types, and so errs on the side of listing a test.
package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// readsLevel is the only function that reads the variable. A test may also look for a tool itself, with findsTool.
const (
	readsLevel = "testmode.level"
	findsTool  = "exec.LookPath"
)

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)

// references maps each declaration, as PACKAGE.NAME, to all that it may refer to. An unexported method is PACKAGE..NAME.
type references map[string][]string

func main() {
	dirs, err := filepath.Glob("e2e/support/*")
	check(err)

	support := make(references)
	for _, dir := range dirs {
		support.add(dir, load(dir).GoFiles)
	}
	if support[readsLevel] == nil {
		log.Fatalf("e2e/support lacks %s: correct readsLevel", readsLevel)
	}

	delete(support, "testmode.Seed") // It reads the level only to print the command that repeats a test.

	for _, dir := range os.Args[1:] {
		all, files, pkg := maps.Clone(support), load(dir), filepath.Base(dir)
		for _, test := range all.add(dir, slices.Concat(files.TestGoFiles, files.XTestGoFiles)) {
			if name := pkg + "." + test; all.reach(name, pkg+".TestMain", pkg+".init")[readsLevel] || all.reach(name)[findsTool] {
				fmt.Println(dir, test)
			}
		}
	}
}

// add records the declarations of a package's files, and returns the names of its tests.
func (r references) add(dir string, files []string) (tests []string) {
	pkg := filepath.Base(dir)
	declare := func(name string, declaration ast.Node) {
		var visit func(ast.Node) bool
		visit = func(node ast.Node) bool {
			from := pkg + "." + name
			switch node := node.(type) {
			case *ast.Ident:
				r[from] = append(r[from], pkg+"."+node.Name)
			case *ast.SelectorExpr: // a method, or a name in another package
				r[from] = append(r[from], pkg+".."+node.Sel.Name, types.ExprString(node))
				ast.Inspect(node.X, visit)
				return false
			}
			return true
		}
		ast.Inspect(declaration, visit)
	}

	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.SkipObjectResolution)
		check(err)

		ast.Inspect(file, func(node ast.Node) bool {
			switch node := node.(type) {
			case *ast.TypeSpec:
				declare(node.Name.Name, node)
			case *ast.ValueSpec:
				for _, name := range node.Names {
					declare(name.Name, node)
				}
			case *ast.FuncDecl:
				name := node.Name.Name
				switch {
				case node.Recv != nil && node.Name.IsExported(): // Any package may call it, so it counts as a part of its type.
					name = firstName(node.Recv.List[0].Type).Name
				case node.Recv != nil:
					name = "." + name
				case testName.MatchString(name) && name != "TestMain":
					tests = append(tests, name)
				}
				declare(name, node.Type)
				if node.Body != nil {
					declare(name, node.Body)
				}
			default:
				return true
			}
			return false
		})
	}
	return tests
}

// firstName returns the T of a receiver's type such as *T[E].
func firstName(receiver ast.Expr) *ast.Ident {
	for node := range ast.Preorder(receiver) {
		if name, ok := node.(*ast.Ident); ok {
			return name
		}
	}
	panic("a receiver has no type")
}

// reach returns all that the given declarations refer to, directly or through others.
func (r references) reach(from ...string) map[string]bool {
	seen := make(map[string]bool)
	for i := 0; i < len(from); i++ {
		if !seen[from[i]] {
			seen[from[i]] = true
			from = append(from, r[from[i]]...)
		}
	}
	return seen
}

func load(dir string) *build.Package {
	pkg, err := build.ImportDir(dir, 0)
	check(err)
	return pkg
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
