//go:build e2e

package clients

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

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestExamples runs the examples of these pages.
func TestExamples(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	for _, page := range []string{"docs/backup.md", "docs/clients.md", "docs/commands.md", "docs/concepts.md", "docs/protocol.md", "docs/retries.md",
		"docs/other-clients.md", "docs/job-keys.md", "docs/search.md",
		"docs/groups.md", "docs/http.md", "docs/operations.md", "docs/recurring.md", "docs/queues.md", "docs/tutorial.md", "docs/deploying-workers.md"} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			// The examples keep their libraries' default timeouts, which a slow fsync can exceed.
			runExamples(t, harness.StartProgram(t, program, "-sync", "never"), "../../"+page)
		})
	}
}

// TestReadme runs the README's examples. All use one server, except those from the master's start to its defrag.
func TestReadme(t *testing.T) {
	t.Parallel()
	needPHP(t)
	dir, blocks := t.TempDir(), harness.CodeBlocks(t, "../../README.md")
	pair, defrag := blockIndex(t, blocks, "-mhost"), blockIndex(t, blocks, "qserver defrag")
	languages := []string{"console", "php"} // the Ruby block is a Rails setting, not a program
	single := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	runBlocks(t, single, dir, slices.Concat(blocks[:pair], blocks[defrag+1:]), languages)

	var ports []string
	for _, port := range []string{"11311", "11312", "10001", "10002"} {
		ports = append(ports, port, harness.PortOf(harness.FreeAddress(t)))
	}
	start := func(line string) *harness.Process {
		cmd := exec.Command(harness.Binary(t), strings.Fields(line)[1:]...)
		cmd.Dir, cmd.Env = dir, harness.Environ()
		s := harness.Spawn(t, cmd)
		if !s.Ready() {
			t.Fatalf("%s:\n%s", line, s.Output())
		}
		return s
	}
	first, second, _ := strings.Cut(rewrite(t, blocks[pair].Text, ports...), "\n")
	master, slave := start(first), start(second)

	onSlave, promote := blockIndex(t, blocks, "10002/api"), blockIndex(t, blocks, "qserver promote")
	runBlocks(t, master, dir, blocks[pair+1:onSlave], languages, ports...)
	waitCounts(t, slave, "mail", counts{ready: 1})
	runBlocks(t, slave, dir, blocks[onSlave:promote], languages, ports...)
	master.Stop()
	runBlocks(t, slave, dir, blocks[promote:defrag+1], languages, ports...)

	rejoined := start(first) // with its old command line, it now follows the new master
	enqueueAll(t, slave, "mail", 0, "after the failover")
	waitCounts(t, rejoined, "mail", counts{ready: 2})
	harness.MustDial(t, slave.Addr).WantTaken("mail", "hello")
}

// exampleLanguages are those of the blocks that can be run.
var exampleLanguages = []string{"console", "php", "perl", "ruby", "python", "go", "js"}

// runExamples runs the examples of a page in their order, with one server, and compares what they print:
//
//	php, perl, ruby, python, go, js    is a program; the text block that follows is its output
//	console                            is lines of $ COMMAND, each with its output below; ^C at its end interrupts it
//	others                             are not run
//
// A block behind a line that ends with `FILE`: is that file, for the commands.
//
// Where the page prints … anything may stand, but for a line's end; a line of … alone stands for any number of lines. The server's
// ports take the place of the default ones, and likewise with ports, which are pairs of old and new.
func runExamples(t *testing.T, s *harness.Process, page string, ports ...string) {
	t.Helper()
	runBlocks(t, s, t.TempDir(), harness.CodeBlocks(t, page), exampleLanguages, ports...)
}

// progressLine matches what a command prints in addition if it takes more than a second.
var progressLine = regexp.MustCompile(`(?m)^qserver: .*: \d+( %)?\n`)

// runBlocks is runExamples for the given blocks and languages. Commands run in dir.
func runBlocks(t *testing.T, s *harness.Process, dir string, blocks []harness.CodeBlock, languages []string, ports ...string) {
	t.Helper()
	replace := strings.NewReplacer(append(ports, "11211", s.Port(), "1978", s.HTTPPort())...).Replace
	run := func(t *testing.T, want string, command ...string) {
		t.Helper()
		cmd := harness.BoundedCommand(t, command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"), "QSERVER_ADMIN="+s.HTTP, "QSERVER_URL="+s.Addr)
		if command[0] == "bash" {
			cmd.Dir = dir
		}
		printed, interrupted := strings.CutSuffix(want, "^C\n")
		if interrupted {
			interruptAfter(t, cmd, readmePattern(replace(printed)))
			return
		}
		out, err := cmd.CombinedOutput()
		got := strings.ReplaceAll(string(out), "\r\n", "\n")
		got = progressLine.ReplaceAllString(got, "")
		if !readmePattern(replace(want)).MatchString(got) {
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
			command := exampleCommand(t, b)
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
	harness.Eventually(t, fmt.Sprintf("%s printed\n%s", cmd, want), func() bool {
		got, _ = os.ReadFile(output.Name())
		return want.Match(got)
	})
}

// exampleCommand returns what runs a program of that block. It skips the test where the library is not installed.
func exampleCommand(t *testing.T, b harness.CodeBlock) []string {
	t.Helper()
	switch b.Language {
	case "php":
		if strings.Contains(b.Text, "new Memcache(") {
			return []string{harness.Need(t, "PHP Memcache (php-memcache on Debian)", "-r", `exit(class_exists("Memcache") ? 0 : 1);`, "php")}
		}
		return []string{needPHP(t)}
	case "perl":
		module, _, _ := strings.Cut(b.Text, "\n") // use MODULE;
		return []string{harness.Need(t, module+" for Perl", "-e", module, "perl")}
	case "ruby":
		return []string{harness.Need(t, "Dalli (ruby-dalli on Debian)", "-e", "require 'dalli'", "ruby")}
	case "python":
		return []string{needPython(t, "pymemcache")}
	case "js":
		return needNode(t, "memjs")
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

// readmePattern matches what a printed example stands for.
func readmePattern(want string) *regexp.Regexp {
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
