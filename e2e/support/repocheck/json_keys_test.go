package repocheck

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"

	"qserver/e2e/support/golden"
)

// storing lists the packages whose JSON outlives the process that wrote it: in a file, in the admin state, or on a node
// of another release.
var storing = []string{
	"storage", "replication", "jobs/joblog", "admin/history", "admin/journal", "admin/backup_record.go",
	"admin/api/audit.go", "admin/api/audit_shared.go", "cmd/qserver/setup/bundle.go", "cmd/qserver/maintenance/put.go",
}

// TestJSONKeys keeps a change to Go code from changing stored data. A decoder ignores a key that it does not know, so a
// stored bulk action whose filter lost a key would select every job.
//
// Each field must name its key in a tag, and testdata/stored_keys.txt lists the keys of what is stored. That list may
// gain lines. A line may go only together with a migration.
func TestJSONKeys(t *testing.T) {
	const mode = packages.NeedName | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo
	loaded, err := packages.Load(&packages.Config{Mode: mode, Dir: "../../.."},
		"./access/...", "./admin/...", "./cmd/...", "./internal/...", "./jobs/...", "./protocol/...", "./replication/...", "./storage/...")
	if err != nil || packages.PrintErrors(loaded) > 0 {
		t.Fatalf("load the packages: %v", err)
	}

	untagged, stored := make(map[string]bool), make(map[string]bool)
	for _, value := range jsonValues(loaded) {
		walkKeys(value.typ, "", nil, func(key string, field *types.Var, tagged bool) {
			if !tagged {
				untagged[fmt.Sprintf("%s: %s", loaded[0].Fset.Position(field.Pos()), field.Name())] = true
			}
			if within(value.file, storing...) {
				stored[value.dir+" "+key+"\n"] = true
			}
		})
	}

	for _, field := range slices.Sorted(maps.Keys(untagged)) {
		t.Errorf("%s is encoded under its Go name, want a json tag", field)
	}
	golden.Equal(t, "stored_keys.txt", []byte(strings.Join(slices.Sorted(maps.Keys(stored)), "")))
}

// jsonValue is an argument that a call encodes as JSON or decodes into.
type jsonValue struct {
	typ       types.Type
	dir, file string // of the call, from the repository's root
}

// jsonValues returns the arguments of the JSON packages' functions, and of our functions that pass an argument on to one.
func jsonValues(loaded []*packages.Package) []jsonValue {
	passesOn := make(map[string]bool) // by the full name of a function
	for {
		var values []jsonValue
		known := len(passesOn)
		for _, pkg := range loaded {
			dir := strings.TrimPrefix(pkg.PkgPath, "qserver/")
			for _, file := range pkg.Syntax {
				name := pkg.Fset.File(file.Pos()).Name()
				name = dir + name[strings.LastIndexByte(name, '/'):]

				for _, decl := range file.Decls {
					for _, typ := range jsonArguments(pkg.TypesInfo, decl, passesOn) {
						values = append(values, jsonValue{typ, dir, name})
						if function, ok := decl.(*ast.FuncDecl); ok && isAnyType(typ) {
							passesOn[pkg.TypesInfo.Defs[function.Name].(*types.Func).FullName()] = true
						}
					}
				}
			}
		}
		if len(passesOn) == known {
			return values
		}
	}
}

// jsonArguments returns the types of the values that decl passes as "any" to a JSON package or a function of passesOn.
func jsonArguments(info *types.Info, decl ast.Decl, passesOn map[string]bool) []types.Type {
	var found []types.Type
	for node := range ast.Preorder(decl) {
		call, ok := node.(*ast.CallExpr)
		if !ok {
			continue
		}
		callee := typeutil.StaticCallee(info, call)
		if callee == nil || !(within(callee.Pkg().Path(), "encoding/json") || passesOn[callee.Origin().FullName()]) {
			continue
		}

		parameters := callee.Origin().Signature().Params()
		for i, argument := range call.Args[:min(len(call.Args), parameters.Len())] {
			if isAnyType(parameters.At(i).Type()) {
				found = append(found, info.TypeOf(argument))
			}
		}
	}
	return found
}

// isAnyType reports whether typ is "any", a type parameter without constraints, or a pointer to one of them.
func isAnyType(typ types.Type) bool {
	if pointer, ok := typ.(*types.Pointer); ok {
		typ = pointer.Elem()
	}
	methods, ok := typ.Underlying().(*types.Interface)
	return ok && methods.Empty()
}

// walkKeys visits each key in the JSON form of typ, by its path, such as "Filter.Group". outer has the structs around typ.
func walkKeys(typ types.Type, prefix string, outer []types.Type, visit func(key string, field *types.Var, tagged bool)) {
	if named, ok := types.Unalias(typ).(*types.Named); ok && (named.Obj().Pkg() == nil || !within(named.Obj().Pkg().Path(), "qserver")) {
		return // a library keeps the form of its own types
	}

	switch typ := typ.Underlying().(type) {
	case interface{ Elem() types.Type }: // a pointer, slice, array or map
		walkKeys(typ.Elem(), prefix, outer, visit)
	case *types.Struct:
		if slices.Contains(outer, types.Type(typ)) {
			return
		}
		outer = append(outer, typ)

		for i := range typ.NumFields() {
			field := typ.Field(i)
			key, _, _ := strings.Cut(reflect.StructTag(typ.Tag(i)).Get("json"), ",")
			switch {
			case key == "" && field.Embedded():
				walkKeys(field.Type(), prefix, outer, visit)
			case key != "-" && field.Exported():
				path := prefix + cmp.Or(key, field.Name())
				visit(path, field, key != "")
				walkKeys(field.Type(), path+".", outer, visit)
			}
		}
	}
}
