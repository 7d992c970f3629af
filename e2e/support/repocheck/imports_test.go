package repocheck

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// layers lists the packages from the bottom up. A package may import only those of earlier lines.
var layers = []string{
	"clients/go/internal/testlink",
	"clients/go internal/shell access/authority access/revisions internal/fsync",
	"clients/go/qservertest internal/value internal/release internal/textfile internal/fspath internal/relay internal/tlswire replication/peerdial internal/bloom internal/bulk storage/keysort cmd/qserver/terminal internal/apitypes internal/wallclock cmd/qserver/journald",
	"storage/ulog storage/tree internal/histogram internal/turns cmd/qserver/heaplimit internal/spareproc jobs/jobinfo internal/httpjson internal/hangup replication/secretkey",
	"storage/settings storage/plainack storage/cron protocol/memcache/wire access jobs/attempts jobs/storewait",
	"storage/queue admin/routes",
	"storage/folder storage/schema jobs/joblog storage/formataudit",
	"storage/checkpoint storage/replica storage/backupfile storage/restores",
	"storage",
	"admin/journal",
	"admin/dashboard admin/history admin/kyoto admin/metrics",
	"admin/api admin/manual",
	"admin protocol/memcache replication replication/cluster storage/offline cmd/qserver/config",
	"cmd/qserver/cli cmd/qserver/database cmd/qserver/jsonlog cmd/qserver/jobcommand",
	"cmd/qserver/remote cmd/qserver/wording",
	"cmd/qserver/maintenance cmd/qserver/server cmd/qserver/setup",
	"cmd/qserver/client cmd/qserver/demo",
	"cmd/qserver",
}

// testSupport lists the directories whose packages only tests may import.
var testSupport = []string{"e2e", "e2e/support", "cmd/qserver/servertest"}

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
	switch {
	case !ours || isTest || within(from, "bench") && within(to, "bench"):
		return ""
	case within(to, testSupport...):
		return "only tests may"
	case within(from, "bench"):
		return "bench uses the server over the network only"
	case layer(from) < 0 || layer(to) < 0:
		return "add the package to the list of layers"
	case layer(from) <= layer(to):
		return "imports point to a lower layer"
	}
	return ""
}

func layer(pkg string) int {
	return slices.IndexFunc(layers, func(line string) bool { return slices.Contains(strings.Fields(line), pkg) })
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
