package repocheck

import (
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// mayImport lists what each top directory may import besides itself. It is the diagram in docs/architecture.md.
var mayImport = map[string][]string{
	"internal":    nil, // helpers that know nothing of the rest
	"clients":     nil, // applications must not depend on the server's code
	"bench":       nil, // measures the server over the network
	"access":      {"internal"},
	"jobs":        {"internal", "access"},
	"storage":     {"internal", "jobs"},
	"protocol":    {"internal", "access", "jobs", "storage"},
	"admin":       {"internal", "access", "jobs", "storage"},
	"replication": {"internal", "access", "jobs", "storage"},
	"cmd":         {"internal", "access", "jobs", "storage", "protocol", "admin", "replication", "clients"},
}

// apart lists the packages of one top directory that must not import certain others.
var apart = []struct {
	packages, avoid []string
	why             string
}{
	{[]string{"storage/queue"}, []string{"storage/ulog", "storage/tree"}, "the index does no I/O"},
	{[]string{"storage/ulog", "storage/tree"}, []string{"storage"}, "the log and the tree know nothing of queues"},
	{
		[]string{"cmd/qserver/client", "cmd/qserver/remote", "cmd/qserver/wording"}, []string{"admin/api", "cmd/qserver/server"},
		"commands reach a server over HTTP, with the types of internal/apitypes",
	},
}

// testSupport lists the directories whose packages only tests may import.
var testSupport = []string{"e2e", "cmd/qserver/servertest"}

// owners names the only package that may import a library.
var owners = []struct {
	library, owner string
	testsToo       bool
}{
	{"go.etcd.io/bbolt", "storage/tree", true},
	{"github.com/tidwall/btree", "storage/queue", true},
	{"github.com/hashicorp", "replication/cluster", true},
	{"github.com/prometheus", "admin/metrics", false},
	{"github.com/go-analyze", "bench/charts", true},
	{"github.com/yuin/goldmark", "admin/manual", true},
	{"github.com/jackc", "cmd/qserver/database", false},
	{"github.com/go-sql-driver", "cmd/qserver/database", false},
	{"modernc.org", "cmd/qserver/database", false},
	{"qserver/cmd/qserver/database", "cmd/qserver", false},
	{"github.com/rabbitmq", "bench/client", true},
}

var repo = os.DirFS("../../..")

func TestImports(t *testing.T) {
	for name, source := range goFiles(t) {
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		for _, spec := range file.Imports {
			if why := violation(name, strings.Trim(spec.Path.Value, `"`)); why != "" {
				t.Errorf("%s imports %s: %s", name, spec.Path.Value, why)
			}
		}
	}
}

func TestImportRulesRefuse(t *testing.T) {
	for file, imported := range map[string]string{
		"storage/up.go":         "qserver/admin",
		"admin/sibling.go":      "qserver/replication",
		"admin/support.go":      "qserver/e2e/support/golden",
		"admin/library_test.go": "go.etcd.io/bbolt/errors",
		"bench/inside.go":       "qserver/storage",
		"cmd/qserver/amqp.go":   "github.com/rabbitmq/amqp091-go",
		"cmd/qserver/bench.go":  "qserver/bench/client",
		"internal/value/a.go":   "qserver/access",
		"jobs/joblog/a.go":      "qserver/storage/queue",
		"storage/tree/a.go":     "qserver/storage/ulog",
		"unlisted/a.go":         "qserver/storage",
	} {
		if violation(file, imported) == "" {
			t.Errorf("%s may import %s, want it refused", file, imported)
		}
	}
}

// violation returns why file must not import a package, or "" if it may.
func violation(file, imported string) string {
	from := path.Dir(file)
	isTest := strings.HasSuffix(file, "_test.go") || within(from, testSupport...)
	for _, o := range owners {
		if within(imported, o.library) && from != o.owner && (o.testsToo || !isTest) {
			return "only " + o.owner + " may"
		}
	}

	to, ours := strings.CutPrefix(imported, "qserver/")
	if !ours || isTest {
		return ""
	}
	if within(to, testSupport...) {
		return "only tests may"
	}

	top, _, _ := strings.Cut(from, "/")
	if !within(to, top) && !within(to, mayImport[top]...) {
		return fmt.Sprintf("%s may import only %v", top, mayImport[top])
	}
	for _, rule := range apart {
		if within(from, rule.packages...) && within(to, rule.avoid...) {
			return rule.why
		}
	}
	return ""
}

func within(pkg string, roots ...string) bool {
	return slices.ContainsFunc(roots, func(root string) bool { return strings.HasPrefix(pkg+"/", root+"/") })
}

// goFiles returns the source of every Go file by its path, whatever its build constraints.
func goFiles(t *testing.T) map[string]string {
	t.Helper()
	files := make(map[string]string)
	err := fs.WalkDir(repo, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "testdata", "node_modules", "qserver-data"}, d.Name()):
			return fs.SkipDir
		case path.Ext(name) == ".go":
			files[name] = read(t, name)
		}
		return nil
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d Go files: %v", len(files), err)
	}
	return files
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := fs.ReadFile(repo, name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
