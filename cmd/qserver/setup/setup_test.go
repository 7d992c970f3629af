package setup

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
)

// prepared runs the first command for a new directory, and returns what it printed.
func prepared(t *testing.T, args ...string) (d directory, output string) {
	t.Helper()
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
	d = directory(filepath.Join(t.TempDir(), `my "setup" #1`))

	var printed bytes.Buffer
	if err := run(t.Context(), append(args, "-dir", string(d)), nil, reporter{&printed, &printed}); err != nil {
		t.Fatal(err)
	}
	return d, printed.String()
}

func read(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func TestSecretsStayPrivate(t *testing.T) {
	d, output := prepared(t, "q1", "q2", "q3")

	entries, err := os.ReadDir(string(d))
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			t.Fatal(err)
		}
		public := slices.Contains([]string{caFile, queuesFile, settingsFile}, entry.Name())
		if !public && info.Mode() != 0o600 {
			t.Errorf("%s has the mode %v, want 0600", entry.Name(), info.Mode())
		}
	}

	for _, name := range []string{secretFile, appPasswordFile, operatorPasswordFile, prometheusTokenFile} {
		if strings.Contains(output, strings.TrimSpace(read(t, d.path(name)))) {
			t.Errorf("init printed the content of %s:\n%s", name, output)
		}
	}
}

func TestSavedServer(t *testing.T) {
	prepared(t, "q1", "q2", "2001:db8::3")

	flags := cli.NewFlags("status")
	server := remote.NewServer(flags, nil)
	if err := flags.Set("server", "2001:db8::3"); err != nil {
		t.Fatal(err)
	}
	port, err := server.Port("") // reads the password and the CA
	if err != nil {
		t.Fatal(err)
	}
	if want := "[2001:db8::3]:1978"; port.Address != want {
		t.Errorf("the saved address is %s, want %s", port.Address, want)
	}
}

func TestBundleAsPeopleCopyIt(t *testing.T) {
	d, _ := prepared(t, "q1")
	text := strings.TrimSpace(read(t, d.path(bundleFile)))
	want, err := readBundle(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}

	utf16, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	for how, copied := range map[string]string{
		"CRLF":        strings.ReplaceAll(text, "\n", "\r\n"),
		"a BOM":       "\ufeff" + text,
		"UTF-16":      utf16,
		"echo $VAR":   strings.ReplaceAll(text, "\n", " "),
		"indentation": "bundle: |\n  " + strings.ReplaceAll(text, "\n", "\n  "),
		"escapes":     `"` + strings.ReplaceAll(text, "\n", `\r\n`) + `"`,
		"blank lines": "\n\n" + text + "\n\n",
	} {
		if got, err := readBundle(strings.NewReader(copied)); !reflect.DeepEqual(got, want) {
			t.Errorf("with %s, the bundle reads differently (error: %v)", how, err)
		}
	}

	for size := range len(text) {
		if _, err := readBundle(strings.NewReader(text[:size])); cli.ExitCode(err) != cli.ExitData {
			t.Fatalf("the first %d of %d bytes give the error %v, want one about the data", size, len(text), err)
		}
	}
	for line := range strings.Lines(text) {
		if _, err := readBundle(strings.NewReader(strings.Replace(text, line, "", 1))); cli.ExitCode(err) != cli.ExitData {
			t.Fatalf("without the line %q, the error is %v, want one about the data", line, err)
		}
	}
}

func TestParseHosts(t *testing.T) {
	for arg, want := range map[string]string{
		"q1,q2, q3":       "q1 q2 q3",
		"Q1.Example.COM.": "q1.example.com",
		"[2001:DB8::1]":   "2001:db8::1",
		"192.0.2.1":       "192.0.2.1",
	} {
		if got, err := parseHosts([]string{arg}); strings.Join(got, " ") != want {
			t.Errorf("%q gives %q (error: %v), want %s", arg, got, err, want)
		}
	}

	for _, arg := range []string{"", "q1,Q1", "q1:7001", "root@q1", "https://q1", "q_1", "0.0.0.0", "192.0.2", "-q", "q-", "q;ls", "*.example.com", "fe80::1%eth0"} {
		if got, err := parseHosts([]string{arg}); cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%q gives %q (error: %v), want a usage error", arg, got, err)
		}
	}
}

func TestLikelierHost(t *testing.T) {
	p := plan{Hosts: []string{"q1", "q2", "q3.example.com"}}
	for hostname, want := range map[string]string{"q1": "", "q22": "", "": "", "Q2.example.com": "q2", "q3": "q3.example.com"} {
		if got := p.likelierHost("q1", hostname); got != want {
			t.Errorf("-node q1 on the machine %q suggests %q, want %q", hostname, got, want)
		}
	}
}

func TestHostsSurviveYAML(t *testing.T) {
	p := plan{Hosts: []string{"null", "1e3", "2001:db8::1"}}
	for _, node := range p.Hosts {
		file := filepath.Join(t.TempDir(), configFile)
		if err := os.WriteFile(file, []byte(renderConfiguration(p, node, dataDir)), 0o600); err != nil {
			t.Fatal(err)
		}

		c, err := config.Parse([]string{"-config", file}, nil)
		if err != nil {
			t.Fatalf("%s: %v", node, err)
		}
		if !slices.Equal(c.AdminHosts, []string{node}) {
			t.Errorf("admin-hosts is %q, want %s", c.AdminHosts, node)
		}
	}
}

func TestPackagedSampleCountsAsUnedited(t *testing.T) {
	const sample = "../../../packaging/qserver.yaml"
	if sum := checksum(read(t, sample)); !slices.Contains(sampleChecksums, sum) {
		t.Errorf("%s has the checksum %s, want one of %s", sample, sum, sampleChecksums)
	}
}
