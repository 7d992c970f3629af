package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/testmode"
)

// exampleLanguages are those of the blocks that can be run.
var exampleLanguages = []string{"console", "php", "perl", "ruby", "python", "go", "js"}

// RunExamples runs the examples of a page in their order, with one server, and compares what they print:
//
//	php, perl, ruby, python, go, js    is a program; the text block that follows is its output
//	console                            is lines of $ COMMAND, each with its output below; ^C at its end interrupts it
//	others                             are not run
//
// A block behind a line that ends with `FILE`: is that file, for the commands.
//
// Where the page prints … anything may stand, but for a line's end; a line of … alone stands for any number of lines. The server's
// ports take the place of the default ones, and likewise with ports, which are pairs of old and new.
func RunExamples(t *testing.T, s *Process, page string, ports ...string) {
	t.Helper()
	RunBlocks(t, s, t.TempDir(), CodeBlocks(t, page), exampleLanguages, ports...)
}

// progressLine matches what a command prints in addition if it takes more than a second.
var progressLine = regexp.MustCompile(`(?m)^qserver: .*: \d+( %)?\n`)

// RunBlocks is RunExamples for the given blocks and languages. Commands run in dir.
func RunBlocks(t *testing.T, s *Process, dir string, blocks []CodeBlock, languages []string, ports ...string) {
	t.Helper()
	replace := strings.NewReplacer(append(ports, "11211", s.Port(), "1978", s.HTTPPort())...).Replace
	run := func(t *testing.T, want string, command ...string) {
		t.Helper()
		cmd := BoundedCommand(t, command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(Binary(t))+":"+os.Getenv("PATH"), "QSERVER_ADMIN="+s.HTTP, "QSERVER_URL="+s.Addr)
		if command[0] == "bash" {
			cmd.Dir = dir
		}
		printed, interrupted := strings.CutSuffix(want, "^C\n")
		if interrupted {
			interruptAfter(t, cmd, outputPattern(replace(printed)))
			return
		}
		out, err := cmd.CombinedOutput()
		got := strings.ReplaceAll(string(out), "\r\n", "\n")
		got = progressLine.ReplaceAllString(got, "")
		if !outputPattern(replace(want)).MatchString(got) {
			t.Errorf("%s (%v): got\n%s\nwant\n%s", strings.Join(command, " "), err, got, replace(want))
		}
	}

	for i, b := range blocks {
		if b.File != "" {
			if err := os.WriteFile(filepath.Join(dir, b.File), []byte(replace(b.Text)), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if !slices.Contains(languages, b.Language) {
			continue
		}
		t.Run(fmt.Sprintf("%s of line %d", b.Language, b.Line), func(t *testing.T) {
			if b.Language == "console" {
				runConsole(t, replace(b.Text), run)
				return
			}
			command := ExampleInterpreter(t, b)
			if i+1 == len(blocks) || blocks[i+1].Language != "text" {
				t.Fatal("its output, a text block, does not follow")
			}
			file := filepath.Join(dir, fmt.Sprintf("example%d.%s", i, b.Language))
			if err := os.WriteFile(file, []byte(replace(b.Text)), 0o600); err != nil {
				t.Fatal(err)
			}
			run(t, blocks[i+1].Text, append(command, file)...)
		})
	}
}

// interruptAfter runs a command as a terminal does, and presses ^C once it has printed what is wanted.
func interruptAfter(t *testing.T, cmd *exec.Cmd, want *regexp.Regexp) {
	t.Helper()
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var got []byte
	defer func() {
		if syscall.Kill(-cmd.Process.Pid, syscall.SIGINT); t.Failed() {
			t.Logf("it printed\n%s", got)
		}
		cmd.Wait()
	}()
	Eventually(t, fmt.Sprintf("%s printed\n%s", cmd, want), func() bool {
		got, _ = os.ReadFile(output.Name())
		return want.Match(got)
	})
}

// ExampleInterpreter returns what runs a program of that block.
func ExampleInterpreter(t *testing.T, b CodeBlock) []string {
	t.Helper()
	switch b.Language {
	case "php":
		if strings.Contains(b.Text, "new Memcache(") {
			return []string{Need(t, "PHP Memcache (php-memcache on Debian)", "-r", `exit(class_exists("Memcache") ? 0 : 1);`, "php")}
		}
		return []string{NeedPHP(t)}
	case "perl":
		module, _, _ := strings.Cut(b.Text, "\n") // use MODULE;
		return []string{Need(t, module+" for Perl", "-e", module, "perl")}
	case "ruby":
		return []string{Need(t, "Dalli (ruby-dalli on Debian)", "-e", "require 'dalli'", "ruby")}
	case "python":
		return []string{NeedPython(t, "pymemcache")}
	case "js":
		return NeedNode(t, "memjs")
	default:
		return []string{"go", "run"}
	}
}

// runConsole runs each command of a console block. A command goes on in the next line where one ends with a backslash.
func runConsole(t *testing.T, text string, run func(t *testing.T, want string, command ...string)) {
	t.Helper()
	for _, tool := range []string{"nc", "curl", "bash"} {
		if strings.Contains(text, tool) {
			testmode.NeedProgram(t, tool)
		}
	}
	for part := range strings.SplitSeq("\n"+text, "\n$ ") {
		if part == "" {
			continue
		}
		command, want, _ := strings.Cut(strings.ReplaceAll(part, "\\\n", "\\\x00"), "\n")
		if want != "" && !strings.HasSuffix(want, "\n") {
			want += "\n"
		}
		run(t, want, "bash", "-c", strings.ReplaceAll(command, "\\\x00", "\\\n"))
	}
}

// outputPattern matches what a printed example stands for.
func outputPattern(want string) *regexp.Regexp {
	var p strings.Builder
	for line := range strings.Lines(want) {
		if line == "…\n" {
			p.WriteString("(.*\n)*")
			continue
		}
		p.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*"))
	}
	return regexp.MustCompile("^" + p.String() + "$")
}

// ExampleCommand returns the command that runs a page's first example that contains marker, against a port. page is a path from the
// repository's root, and changes are pairs of old and new text.
func ExampleCommand(t *testing.T, port, page, marker string, changes ...string) []string {
	t.Helper()
	blocks := CodeBlocks(t, "../../"+page)
	b := blocks[BlockIndex(t, blocks, marker)]
	file := filepath.Join(t.TempDir(), "example."+b.Language)
	if err := os.WriteFile(file, []byte(Rewrite(t, b.Text, append(changes, "11211", port)...)), 0o600); err != nil {
		t.Fatal(err)
	}
	return append(ExampleInterpreter(t, b), file)
}

// BlockIndex returns the index of the first block that contains text.
func BlockIndex(t *testing.T, blocks []CodeBlock, text string) int {
	t.Helper()
	i := slices.IndexFunc(blocks, func(b CodeBlock) bool { return strings.Contains(b.Text, text) })
	if i < 0 {
		t.Fatalf("no example contains %q", text)
	}
	return i
}

// Rewrite applies pairs of old and new text to an example. Each must apply, so that an edit of the manual cannot disable a test.
func Rewrite(t *testing.T, example string, pairs ...string) string {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if !strings.Contains(example, pair[0]) {
			t.Fatalf("%q is not in the example\n%s", pair[0], example)
		}
	}
	return strings.NewReplacer(pairs...).Replace(example)
}

// MemcModule is the module of nginx that docs/nginx.md needs.
const MemcModule = "/usr/lib/nginx/modules/ngx_http_memc_module.so"
