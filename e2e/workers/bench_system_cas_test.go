//go:build e2e

package workers

import (
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"qserver/e2e/support/harness"
)

// BenchmarkPHPSystemCAs compares PHP's CPU time for a TLS connection and an enqueue, with and without ca=.
// It prints a Markdown table.
func BenchmarkPHPSystemCAs(b *testing.B) {
	const rounds = 15
	dir := b.TempDir()
	ca := harness.NewAuthority(b, dir, "ca")
	cert, key := ca.Issue(b, dir, "server", 2)
	server := harness.StartProgram(b, harness.Binary(b), "-sync", "never", "-tls-cert", cert, "-tls-key", key)
	app := phpApp(b, "fpm", func(dir string) error { return os.CopyFS(dir, os.DirFS("testdata/bench")) })
	variables := copySystemCAs(b, ca)

	without := "qservers://" + server.Addr
	with := without + "?ca=" + ca.File
	order := []string{without, with}
	micros := map[string][]float64{}
	var ratios []float64
	for round := range rounds {
		for _, url := range order {
			cmd := exec.Command("php", filepath.Join(app, "system_cas.php"), url)
			cmd.Env = append(harness.Environ(), variables...)
			out, exit := cmd.CombinedOutput()
			number, err := strconv.ParseFloat(string(out), 64)
			if err != nil {
				b.Fatalf("%s: got %q (%v), want a number", url, out, exit)
			}
			micros[url] = append(micros[url], number)
		}
		ratios = append(ratios, micros[without][round]/micros[with][round])
		slices.Reverse(order)
	}

	fmt.Println("\n| without `ca=`, µs | with `ca=`, µs | ratio |\n| ---: | ---: | ---: |")
	fmt.Printf("| %s | %s | %s |\n", benchSpread(micros[without], 0), benchSpread(micros[with], 0), benchSpread(ratios, 2))
}

// copySystemCAs writes a bundle of the system's CAs and one more. It returns OpenSSL's variables for it.
func copySystemCAs(b *testing.B, extra *harness.Authority) []string {
	bundle, err := exec.Command("php", "-r", `exit(readfile(openssl_get_cert_locations()['default_cert_file']) ? 0 : 1);`).Output()
	if err != nil {
		b.Fatalf("cannot read the system's CAs: %v\n%s", err, bundle)
	}
	bundle = append(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: extra.Cert.Raw})...)

	dir := b.TempDir()
	write := func(name string, content []byte) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, content, 0o600); err != nil {
			b.Fatal(err)
		}
		return file
	}

	return []string{
		"SSL_CERT_FILE=" + write("bundle", bundle),
		"OPENSSL_CONF=" + write("config", []byte(fpmOpenSSLConfig)),
	}
}
