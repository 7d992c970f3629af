package jsonlog

import (
	"go/ast"
	"go/constant"
	"go/types"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"
)

// numbersAsText are the keys of identifiers, which may not fit a signed integer.
var numbersAsText = strings.Fields("epoch id")

// TestCallSites checks that the lists of keys keep each logged number and boolean in its own type.
func TestCallSites(t *testing.T) {
	var paths []string
	program := load(t, packages.NeedName|packages.NeedImports|packages.NeedDeps, "qserver/cmd/qserver")
	for pkg := range packages.Postorder(program) {
		if strings.HasPrefix(pkg.PkgPath, "qserver/") && pkg.Imports["log/slog"] != nil {
			paths = append(paths, pkg.PkgPath)
		}
	}

	checked := 0
	for _, pkg := range load(t, packages.NeedSyntax|packages.NeedTypes|packages.NeedTypesInfo, paths...) {
		for _, file := range pkg.Syntax {
			for node := range ast.Preorder(file) {
				for key, valueType := range attributes(pkg.TypesInfo, node) {
					checked++
					if !keepsType(key, valueType) {
						t.Errorf("%v: the key %q does not suit a %v: use another, or update fields.go",
							pkg.Fset.Position(node.Pos()), key, valueType)
					}
				}
			}
		}
	}
	if checked < 300 {
		t.Errorf("found only %d attributes", checked)
	}
}

func load(t *testing.T, mode packages.LoadMode, paths ...string) []*packages.Package {
	t.Helper()
	loaded, err := packages.Load(&packages.Config{Mode: mode}, paths...)
	if err != nil || packages.PrintErrors(loaded) > 0 {
		t.Fatalf("load %v: %v", paths, err)
	}
	return loaded
}

// attributes returns the constant keys in a call to package slog, and the types of their values.
func attributes(info *types.Info, node ast.Node) map[string]types.Type {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return nil
	}
	callee := typeutil.StaticCallee(info, call)
	if callee == nil || callee.Pkg() == nil || callee.Pkg().Path() != "log/slog" {
		return nil
	}

	args := call.Args
	if signature := callee.Signature(); signature.Variadic() {
		args = args[signature.Params().Len()-1:]
	}

	found := make(map[string]types.Type)
	for i := 0; i+1 < len(args); i++ {
		if key := info.Types[args[i]].Value; key != nil && key.Kind() == constant.String {
			i++
			found[constant.StringVal(key)] = info.TypeOf(args[i])
		}
	}
	return found
}

// keepsType reports whether a value of this type is logged under key as the corresponding JSON type.
func keepsType(key string, valueType types.Type) bool {
	var sample any = "text"
	basic, _ := valueType.Underlying().(*types.Basic)
	stringMethod, _, _ := types.LookupFieldOrMethod(valueType, false, nil, "String")
	switch {
	case valueType.String() == "time.Duration":
		sample = time.Second
	case key == "memory":
		sample = 1
	case basic == nil, stringMethod != nil, slices.Contains(numbersAsText, key):
	case basic.Info()&types.IsBoolean != 0:
		sample = true
	case basic.Info()&types.IsInteger != 0:
		sample = 1
	case basic.Info()&types.IsFloat != 0:
		sample = 1.5
	}

	field := toField(key, slog.AnyValue(sample))
	isText := field.Value.Kind() == slog.KindString
	return isText == (sample == "text") && !strings.HasSuffix(field.Key, "_text")
}
