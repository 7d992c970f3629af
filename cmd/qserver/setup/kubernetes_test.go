package setup

import (
	"bytes"
	"encoding/base64"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"qserver/access/revisions"
	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
)

var forRelease = []string{"-kubernetes", "shop/jobs"}

// initAgain runs qserver init on an existing directory, and returns what it printed.
func initAgain(t *testing.T, d directory, args ...string) (string, error) {
	var printed bytes.Buffer
	err := run(t.Context(), append(args, "-dir", string(d)), nil, reporter{&printed, &printed})
	return printed.String(), err
}

func mustInitAgain(t *testing.T, d directory, args ...string) string {
	t.Helper()
	output, err := initAgain(t, d, args...)
	noError(t, err)
	return output
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// secretsOf returns the values in a directory's secretsFile, by names such as shop/jobs-ca/ca.pem.
func secretsOf(t *testing.T, d directory) map[string]string {
	t.Helper()
	values := make(map[string]string)
	decoder := yaml.NewDecoder(strings.NewReader(read(t, d.path(secretsFile))))
	for {
		var secret struct {
			Metadata struct{ Namespace, Name string }
			Data     map[string]string
		}
		err := decoder.Decode(&secret)
		if err == io.EOF {
			return values
		}
		noError(t, err)

		for key, encoded := range secret.Data {
			value, err := base64.StdEncoding.DecodeString(encoded)
			noError(t, err)
			values[secret.Metadata.Namespace+"/"+secret.Metadata.Name+"/"+key] = string(value)
		}
	}
}

func TestKubernetesSecrets(t *testing.T) {
	d, output := prepared(t, forRelease...)
	secrets := secretsOf(t, d)

	want := strings.Fields(`shop/jobs-app/QSERVER_URL shop/jobs-ca/ca.pem shop/jobs-nodes/ca-key.pem shop/jobs-nodes/ca.pem
		shop/jobs-nodes/secret shop/jobs-nodes/tls-ports shop/jobs-nodes/users shop/jobs-prometheus/token`)
	if got := slices.Sorted(maps.Keys(secrets)); !slices.Equal(got, want) {
		t.Errorf("the Secrets have %q, want %q", got, want)
	}

	password := strings.TrimSpace(read(t, d.path(appPasswordFile)))
	url := "qservers://app:" + password + "@jobs-nodes.shop.svc?ca=/etc/qserver/ca.pem"
	if got := secrets["shop/jobs-app/QSERVER_URL"]; got != url || strings.Contains(output, password) {
		t.Errorf("got the URL %s and the output %q, want %s and no password", got, output, url)
	}

	if info, err := os.Stat(d.path(secretsFile)); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v, want a private %s", info, err, secretsFile)
	}
	if !d.lacks(settingsFile) {
		t.Errorf("there is a %s, which no pod reads", settingsFile)
	}
	if steps := StepsAfterEdit(d.path(usersFile)); !strings.Contains(steps, secretsFile) {
		t.Errorf("qserver passwd says to %s", steps)
	}

	flags := cli.NewFlags("status")
	server := remote.NewServer(flags, nil)
	noError(t, flags.Set("server", "shop/jobs"))
	if port, err := server.Port(""); err != nil || port.Address != "localhost:1978" {
		t.Errorf("the saved server is %v, %v, want the forwarded port", port.Address, err)
	}

	first := read(t, d.path(secretsFile))
	for _, args := range [][]string{nil, forRelease} {
		if output := mustInitAgain(t, d, args...); read(t, d.path(secretsFile)) != first || strings.Contains(output, "warning") {
			t.Errorf("init %q changed the Secrets, or warned:\n%s", args, output)
		}
	}
}

func TestKubernetesUsageErrors(t *testing.T) {
	onRelease, _ := prepared(t, forRelease...)
	onHosts, _ := prepared(t, "q1")
	missing := directory(filepath.Join(t.TempDir(), "new"))

	for _, tt := range []struct {
		d          directory
		args, want string
	}{
		{missing, "-kubernetes jobs", "NAMESPACE/NAME"},
		{missing, "-kubernetes Shop/jobs", "lower-case"},
		{missing, "-kubernetes shop/" + strings.Repeat("a", 41), "40 characters"},
		{missing, "-kubernetes shop/jobs q1", "instead of naming hosts"},
		{onRelease, "-load-balancer lb", "extraHosts"},
		{onRelease, "-kubernetes shop/other", "is for the release shop/jobs"},
		{onHosts, "-kubernetes shop/jobs", "is for the single server q1"},
	} {
		_, err := initAgain(t, tt.d, strings.Fields(tt.args)...)
		if cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(err.Error(), tt.want) || !missing.lacks("") {
			t.Errorf("%s: got %v, want a usage error with %q and no new directory", tt.args, err, tt.want)
		}
	}
}

func TestEditedAppEnvironment(t *testing.T) {
	d, _ := prepared(t, forRelease...)
	const url = "qservers://app:hidden@q?ca=/ca.pem&x=#y"

	for _, text := range []string{
		"\ufeff# ours\r\n\r\nQSERVER_URL=" + url + "\r\n",
		`export QSERVER_URL="` + url + `" # ours`,
		"  QSERVER_URL = '" + url + "'  \r",
	} {
		noError(t, d.write(appEnvironmentFile, []byte(text)))
		mustInitAgain(t, d)
		if got := secretsOf(t, d)["shop/jobs-app/QSERVER_URL"]; got != url {
			t.Errorf("%q gives %q, want %q", text, got, url)
		}
	}

	for _, line := range []string{url, `QSERVER_URL="` + url, "QSERVER_URL=hidden${HOST}", "QSERVER_URL: " + url} {
		noError(t, d.write(appEnvironmentFile, []byte("\n"+line)))
		_, err := initAgain(t, d)
		if err == nil || !strings.Contains(err.Error(), "app.env:2:") || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%q gives %v, want an error with the line number and without the password", line, err)
		}
	}
}

func TestKubernetesStepsAfterAChange(t *testing.T) {
	d, _ := prepared(t, forRelease...)
	wantStep := func(want string, args ...string) {
		t.Helper()
		if output := mustInitAgain(t, d, args...); !strings.Contains(output, want) || strings.Contains(output, "apply -yes") {
			t.Errorf("got %s\nwant %q, and no step that removes queue settings", output, want)
		}
	}

	wantStep("rollout restart -n shop statefulset/jobs", "-plain-memcached")
	secrets := secretsOf(t, d)
	if secrets["shop/jobs-nodes/tls-ports"] != "admin" || !strings.HasPrefix(secrets["shop/jobs-app/QSERVER_URL"], "qserver:") {
		t.Error("the nodes or the applications still use TLS on the memcached port")
	}

	noError(t, d.write(secretFile, []byte(strings.Repeat("new", 20))))
	wantStep("kubectl delete pod -n shop")

	noError(t, os.Remove(d.path(caFile)))
	noError(t, os.Remove(d.path(caKeyFile)))
	wantStep("only once all clients trust it")
}

func TestCureForOutdatedSecrets(t *testing.T) {
	current, _ := prepared(t, forRelease...)
	stale := directory(t.TempDir())
	noError(t, os.CopyFS(string(stale), os.DirFS(string(current))))

	historyOf := func(d directory) revisions.History {
		return revisions.Of([]byte(secretsOf(t, d)["shop/jobs-nodes/users"]))
	}
	edit := func(d directory) {
		noError(t, d.write(usersFile, []byte(read(t, d.path(usersFile))+"# edited\n")))
		mustInitAgain(t, d)
	}
	edit(current)
	wantRefused := func(what string, d directory, want bool) {
		t.Helper()
		if got := historyOf(d).Lacks(historyOf(current), time.Now()); got != want {
			t.Errorf("%s is refused: %t, want %t", what, got, want)
		}
	}

	mustInitAgain(t, stale)
	wantRefused("an outdated copy", stale, true)

	// As docs/init.md says, with only the files that the nodes' Secret has.
	recreated := directory(t.TempDir())
	for _, name := range nodeFiles {
		noError(t, recreated.write(name, []byte(secretsOf(t, current)["shop/jobs-nodes/"+name])))
	}
	mustInitAgain(t, recreated, forRelease...)
	wantRefused("a recreated directory", recreated, false)

	noError(t, os.Remove(stale.path(bundleFile)))
	mustInitAgain(t, stale, forRelease...)
	wantRefused("an outdated copy without its bundle", stale, false)

	fresh, _ := prepared(t, forRelease...)
	wantRefused("a new directory", fresh, false)
}
