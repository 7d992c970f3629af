package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

// CodeBlock is a fenced code block in a Markdown file.
type CodeBlock struct {
	Line           int // of its first line, from 1
	Language, Text string
	File           string // NAME, if the text before the block ends with "`NAME`:"
}

var trailingFileName = regexp.MustCompile("`([\\w.]+)`:\n$")

// CodeBlocks returns the fenced blocks of a Markdown file. If the prose before a block ends with a file name and a
// colon, as in "Save this as `worker.py`:", that name becomes the block's File.
func CodeBlocks(t testing.TB, path string) []CodeBlock {
	t.Helper()

	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	var blocks []CodeBlock
	var block *CodeBlock // nil outside a block
	lineNumber := 0
	nextBlockFile := ""
	for line := range strings.Lines(string(text)) {
		lineNumber++
		language, isFence := strings.CutPrefix(strings.TrimSpace(line), "```")
		switch {
		case isFence && block == nil:
			block = &CodeBlock{Line: lineNumber + 1, Language: language, File: nextBlockFile}
			nextBlockFile = ""
		case isFence:
			blocks = append(blocks, *block)
			block = nil
		case block != nil:
			block.Text += line
		case line != "\n": // prose, of which only the last line can name the file
			nextBlockFile = ""
			if match := trailingFileName.FindStringSubmatch(line); match != nil {
				nextBlockFile = match[1]
			}
		}
	}

	if block != nil {
		t.Fatalf("%s: the block of line %d has no end", path, block.Line)
	}
	return blocks
}

// nginxConfigFormat is a configuration that runs nginx in the foreground, keeps its temporary files in its own
// directory, and serves page.conf. Its parameter is the address to listen on.
const nginxConfigFormat = `error_log stderr;
pid nginx.pid;
daemon off;
master_process off;
events {}
http {
access_log off;
client_body_temp_path a;
proxy_temp_path b;
fastcgi_temp_path c;
uwsgi_temp_path d;
scgi_temp_path e;
server {
listen %s;
include page.conf;
}
}
`

// StartNginx runs nginx in front of server with the configuration on a page of the docs, and returns its address.
// modules are the paths of the nginx modules to load. The only one that the docs need is memc.
func StartNginx(t testing.TB, server *Process, page string, modules ...string) string {
	t.Helper()

	nginx := testmode.NeedProgram(t, "nginx")
	for _, file := range modules {
		if _, err := os.Stat(file); err != nil {
			testmode.NotInstalled(t, "nginx with its memc module (nginx and libnginx-mod-http-memc on Debian)")
		}
	}

	var load strings.Builder
	for _, module := range modules {
		load.WriteString("load_module " + module + ";\n")
	}

	address := FreeAddress(t)
	dir := t.TempDir()
	config := load.String() + fmt.Sprintf(nginxConfigFormat, address)

	// The docs use the default ports, so replace them with those of server.
	const docsMemcachedPort, docsHTTPPort = "11211", "1978"
	toActualPorts := strings.NewReplacer(docsMemcachedPort, server.Port(), docsHTTPPort, PortOf(server.HTTP))
	files := map[string]string{"nginx.conf": config}
	for _, block := range CodeBlocks(t, page) {
		if block.Language == "nginx" {
			files["page.conf"] = toActualPorts.Replace(block.Text)
		}
	}

	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	process := Spawn(t, exec.Command(nginx, "-p", dir, "-c", "nginx.conf"))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("nginx printed\n%s", process.Output())
		}
	})

	WaitListening(t, address)
	return address
}
