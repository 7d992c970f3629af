//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// kindExample is one language's example of the kind send_mail. A worker prints "mail to ADDRESS" for each job.
type kindExample struct {
	name             string
	producer, worker func(url string) *exec.Cmd // the README's programs are both
}

// TestKindsCrossLanguages runs the manual's examples of kinds, and gives each worker the job of every producer.
func TestKindsCrossLanguages(t *testing.T) {
	t.Parallel()
	examples := slices.Concat(kindRecipes(t), typeScriptKindExamples(t), []kindExample{goKindExample(t)})

	// The pause keeps the programs that also work from taking their own jobs.
	source := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	source.MustRun(t, "put", "mail", `{"kind":"send_mail","params":{"to":"ann@example.com"}}`)
	source.MustRun(t, "pause", "mail")
	for i, example := range examples {
		producer := harness.SpawnGroup(t, example.producer(source.Addr))
		harness.Await(t, example.name+"'s job", func() error {
			if got := source.State(t, "mail").Ready; int(got) != i+2 {
				return fmt.Errorf("%d jobs are ready, and it printed %q", got, producer.Output())
			}
			return nil
		})
	}
	var listing struct{ Messages []struct{ Body string } }
	if err := source.GetJSON("/api/v1/queues/mail/messages", &listing); err != nil || len(listing.Messages) <= len(examples) {
		t.Fatalf("got the jobs %v and %v, want one of each example", listing, err)
	}

	for _, example := range examples {
		t.Run(example.name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			s.MustRun(t, "set", "mail", "max_deliveries=1")
			s.MustRun(t, "put", "mail", `{"kind":"newer","params":{}}`)
			for _, msg := range listing.Messages {
				s.MustRun(t, "put", "mail", msg.Body)
			}

			worker := harness.SpawnGroup(t, example.worker(s.Addr))
			harness.Await(t, "the mails", func() error {
				if strings.Count(worker.Output(), "mail to ann@example.com") < len(listing.Messages) {
					return fmt.Errorf("the worker printed %q for %v", worker.Output(), listing)
				}
				return nil
			})
			if example.name == "go" || strings.HasPrefix(example.name, "TypeScript") { // a router lets the job of the unknown kind wait
				warning := regexp.MustCompile(`kind[= ]newer`)
				harness.Eventually(t, "the worker warns", func() bool { return warning.MatchString(worker.Output()) })
				if dead := s.State(t, "mail").Dead; dead != 0 {
					t.Errorf("got %d dead letters, want none", dead)
				}
				return
			}
			s.WaitDead(t, "mail", 1)
			if got := s.MustRun(t, "dead", "mail", "-class", "newer"); !strings.Contains(got, "newer") {
				t.Errorf("the dead letters are\n%s\nwant the job of the unknown kind", got)
			}
		})
	}
}

// kindBlock returns the first block of a page that has this language and mentions the kind send_mail.
func kindBlock(t *testing.T, page, language string) string {
	for _, block := range harness.CodeBlocks(t, "../../"+page) {
		if block.Language == language && strings.Contains(block.Text, "send_mail") {
			return block.Text
		}
	}
	t.Fatalf("%s has no %s block with send_mail", page, language)
	return ""
}

func writeKindExample(t *testing.T, dir, name, text string) string {
	file := filepath.Join(dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// workerOfFile returns the command qserver-worker of a subject, for this handler and the queue mail.
func workerOfFile(t *testing.T, name, file string) func(string) *exec.Cmd {
	return func(url string) *exec.Cmd {
		i := slices.IndexFunc(subjects, func(s subject) bool { return s.name == name })
		cmd := subjects[i].worker(t, workerOptions{url: url, queues: []string{"mail"}})
		cmd.Args[len(cmd.Args)-2] = file
		return cmd
	}
}

// kindRecipes returns the recipes, each of which is an enqueue, a blank line and a handler.
func kindRecipes(t *testing.T) []kindExample {
	recipe := func(language, file, prelude string) (enqueue string, worker func(string) *exec.Cmd) {
		enqueue, handler, _ := strings.Cut(kindBlock(t, "docs/job-classes.md", language), "\n\n")
		return enqueue, workerOfFile(t, language, writeKindExample(t, t.TempDir(), file, prelude+"\n"+handler))
	}
	python, pythonWorker := recipe("python", "mail.py", "import json\ndef send_mail(params): print('mail to', params['to'], flush=True)")
	ruby, rubyWorker := recipe("ruby", "mail.rb", `require "json"; def send_mail(params) = warn("mail to #{params["to"]}")`)
	php, phpWorker := recipe("php", "mail.php", `<?php function sendMail(array $params) { echo "mail to $params[to]\n"; }`)

	return []kindExample{
		{"python", func(url string) *exec.Cmd {
			return pythonCommand(t, harness.Stable, url, "-c", "import json, qserver; client = qserver.Client()\n"+python)
		}, pythonWorker},
		{"ruby", func(url string) *exec.Cmd {
			return rubyCommand(t, harness.Stable, url, "ruby", "-rjson", "-rqserver", "-e", "client = Qserver::Client.new\n"+ruby)
		}, rubyWorker},
		{"php", func(url string) *exec.Cmd {
			return phpCommand(t, "-r", `require 'vendor/autoload.php'; $client = new Qserver\Client($argv[1]);`+php, url)
		}, phpWorker},
	}
}

// typeScriptKindExamples compiles the examples of the README and of the package's README.
func typeScriptKindExamples(t *testing.T) []kindExample {
	modules, dir := filepath.Join(harness.ToolsDir(), "node_modules"), t.TempDir()
	tsc := harness.Need(t, "TypeScript", "--version", "--strict", filepath.Join(modules, ".bin", "tsc"))
	compile := nodeCommand(t, tsc, "--strict", "--skipLibCheck", "--module", "nodenext", "--lib", "esnext",
		"--typeRoots", filepath.Join(modules, "@types"), "--types", "node",
		writeKindExample(t, dir, "readme.mts", kindBlock(t, "README.md", "ts")),
		writeKindExample(t, dir, "mail.mts", kindBlock(t, "clients/node/README.md", "ts")))
	if err := os.Symlink(filepath.Join(compile.Dir, "node_modules"), filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}
	nodeRun(t, compile)

	node := func(args ...string) func(string) *exec.Cmd {
		return func(url string) *exec.Cmd {
			cmd := exec.Command("node", args...)
			cmd.Dir, cmd.Env = dir, append(harness.Environ(), "QSERVER_URL="+url)
			return cmd
		}
	}
	const enqueue = `import { Client } from 'qserver'; import { body } from './mail.mjs';
		await new Client().enqueue('mail', body('send_mail', { to: 'ann@example.com' }));`
	return []kindExample{
		{"TypeScript", node("readme.mjs"), node("readme.mjs")},
		{"TypeScript module", node("--input-type=module", "-e", enqueue), workerOfFile(t, "node", filepath.Join(dir, "mail.mjs"))},
	}
}

// goKindExample builds the README's example.
func goKindExample(t *testing.T) kindExample {
	const prelude = `package main
import ("context"; "fmt"; "log"; qserver "qserver/clients/go")
func main() {
	client, err := qserver.NewClient("")
	if err == nil {
		err = run(context.Background(), client)
	}
	log.Fatal(err)
}
`
	source, dir := t.TempDir(), t.TempDir()
	writeKindExample(t, source, "main.go", prelude+kindBlock(t, "README.md", "go"))
	if err := goInstall(harness.Package(t, "go"), source, dir); err != nil {
		t.Fatal(err)
	}

	program := func(url string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(dir, "app"))
		cmd.Env = append(harness.Environ(), "QSERVER_URL="+url)
		return cmd
	}
	return kindExample{"go", program, program}
}
