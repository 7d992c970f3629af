package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/internal/testsupport/testmode"
)

// CodeBlock is a fenced code block in a Markdown file.
type CodeBlock struct {
	Line           int // of its first line, from 1
	Language, Text string
	File           string // NAME, if the text before the block ends with "`NAME`:"
}

var trailingFileName = regexp.MustCompile("`([\\w.]+)`:\n$")

// CodeBlocks returns the fenced blocks of a Markdown file.
func CodeBlocks(t testing.TB, path string) []CodeBlock {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	var blocks []CodeBlock
	var block *CodeBlock
	number, file := 0, ""
	for line := range strings.Lines(string(text)) {
		number++
		language, fence := strings.CutPrefix(strings.TrimSpace(line), "```")
		switch {
		case fence && block == nil:
			block = &CodeBlock{Line: number + 1, Language: language, File: file}
			file = ""
		case fence:
			blocks = append(blocks, *block)
			block = nil
		case block != nil:
			block.Text += line
		case line != "\n":
			file = ""
			if m := trailingFileName.FindStringSubmatch(line); m != nil {
				file = m[1]
			}
		}
	}

	if block != nil {
		t.Fatalf("%s: the block of line %d has no end", path, block.Line)
	}
	return blocks
}

// StartNginx runs nginx in front of s with the configuration on a page of the docs, and returns its address.
func StartNginx(t testing.TB, s *Process, page string, modules ...string) string {
	t.Helper()
	nginx := testmode.NeedProgram(t, "nginx")
	for _, file := range modules {
		if _, err := os.Stat(file); err != nil {
			t.Skip("nginx with its memc module (nginx and libnginx-mod-http-memc on Debian) is not installed: scripts/install-test-tools installs it")
		}
	}

	var load strings.Builder
	for _, module := range modules {
		load.WriteString("load_module " + module + ";\n")
	}
	address := FreeAddress(t)
	dir := t.TempDir()
	config := load.String() + "error_log stderr;\npid nginx.pid;\ndaemon off;\nmaster_process off;\nevents {}\n" +
		"http {\naccess_log off;\nclient_body_temp_path a;\nproxy_temp_path b;\nfastcgi_temp_path c;\nuwsgi_temp_path d;\nscgi_temp_path e;\n" +
		"server {\nlisten " + address + ";\ninclude page.conf;\n}\n}\n"
	files := map[string]string{"nginx.conf": config}
	for _, b := range CodeBlocks(t, page) {
		if b.Language == "nginx" {
			files["page.conf"] = strings.NewReplacer("11211", s.Port(), "1978", PortOf(s.HTTP)).Replace(b.Text)
		}
	}

	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	p := Spawn(t, exec.Command(nginx, "-p", dir, "-c", "nginx.conf"))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("nginx printed\n%s", p.Output())
		}
	})
	WaitListening(t, address)
	return address
}
