//go:build e2e

package workers

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// BenchmarkTargetPHPFPM measures the CPU time that a PHP-FPM process spends on a request that enqueues one job over TLS,
// beside phpredis with the same kind of connection. Both servers sync every job. It prints a Markdown table.
func BenchmarkTargetPHPFPM(b *testing.B) {
	dir := b.TempDir()
	ca := harness.NewAuthority(b, dir, "ca")
	cert, key := ca.Issue(b, dir, "server", 2)
	server := harness.StartProgram(b, harness.Binary(b), "-tls-cert", cert, "-tls-key", key)
	redisPort := harness.PortOf(harness.FreeAddress(b))

	openSSLConfig := filepath.Join(dir, "openssl.cnf")
	if err := os.WriteFile(openSSLConfig, []byte(fpmOpenSSLConfig), 0o600); err != nil {
		b.Fatal(err)
	}
	b.Setenv("OPENSSL_CONF", openSSLConfig) // for Redis and PHP

	harness.StartRedis(b, harness.FreeAddress(b), dir, "--appendonly", "yes", "--appendfsync", "always",
		"--tls-port", redisPort, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no")
	request := startFPM(b, "QSERVER_URL=qserver://"+server.Addr+"?ca="+ca.File, "REDIS_PORT="+redisPort, "CA="+ca.File)

	fmt.Println("\n| connection | qserver, µs | phpredis, µs | ratio |\n| --- | ---: | ---: | ---: |")
	compareFPM(b, request, "persistent", 300)
	compareFPM(b, request, "new for each request", 60)
}

// fpmOpenSSLConfig gives both clients the same key exchange: OpenSSL 3.0's default. A system may prefer a far costlier curve.
const fpmOpenSSLConfig = `openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = tls
[tls]
Groups = X25519:P-256
`

// An fpmRequest requests fpm_page.php, and returns the number that it prints.
type fpmRequest func(mode, connection string) int

// compareFPM prints the row for one kind of connection.
func compareFPM(b *testing.B, request fpmRequest, connection string, requests int) {
	const rounds, target = 9, 2
	order := []string{"qserver", "phpredis"}
	micros := map[string][]float64{}
	var ratios []float64
	for round := range rounds {
		for _, mode := range order {
			request(mode, connection)
			before := request("cpu", connection)
			for range requests {
				request(mode, connection)
			}
			micros[mode] = append(micros[mode], float64(request("cpu", connection)-before)/float64(requests))
		}
		ratios = append(ratios, micros["qserver"][round]/micros["phpredis"][round])
		slices.Reverse(order)
	}

	fmt.Printf("| %s | %s | %s | %s |\n", connection, benchSpread(micros["qserver"], 0), benchSpread(micros["phpredis"], 0), benchSpread(ratios, 2))
	if got := benchMedian(ratios); got > target {
		b.Errorf("%s: a request takes %.2f times the CPU time of phpredis, want at most %v", connection, got, target)
	}
}

// startFPM starts a pool of one process.
func startFPM(b *testing.B, variables ...string) fpmRequest {
	php := harness.Need(b, "phpredis (php-redis on Debian)", "--ri", "redis", "php")
	version, err := exec.Command(php, "-r", `echo PHP_MAJOR_VERSION, '.', PHP_MINOR_VERSION;`).Output()
	if err != nil {
		b.Fatal(err)
	}
	program := testmode.NeedProgram(b, "php-fpm"+string(version))
	app := phpApp(b, "fpm", func(dir string) error { return os.CopyFS(dir, os.DirFS("testdata/bench")) })
	address, config := harness.FreeAddress(b), filepath.Join(b.TempDir(), "fpm.conf")
	text := "error_log=/dev/null\n[bench]\npm=static\npm.max_children=1\nclear_env=no\nlisten=" + address + "\n"
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		b.Fatal(err)
	}
	cmd := exec.Command(program, "--nodaemonize", "--force-stderr", "--allow-to-run-as-root", "--fpm-config", config,
		"-d", "opcache.file_update_protection=0") // the application's files are new
	cmd.Env = append(harness.Environ(), variables...)
	harness.SpawnGroup(b, cmd)
	harness.WaitListening(b, address)
	return func(mode, connection string) int {
		response, err := fastCGI(address, map[string]string{
			"REQUEST_METHOD":  "GET",
			"SCRIPT_FILENAME": filepath.Join(app, "fpm_page.php"),
			"MODE":            mode,
			"CONNECTION":      connection,
		})
		if err != nil {
			b.Fatal(err)
		}
		_, body, _ := strings.Cut(response, "\r\n\r\n")
		number, err := strconv.Atoi(body)
		if err != nil {
			b.Fatalf("%s: got %q, want a number", mode, response)
		}
		return number
	}
}

// fastCGI sends a request on a new connection, as nginx does, and returns its output and errors.
func fastCGI(address string, variables map[string]string) (string, error) {
	const begin, end, params, stdin, headerSize = 1, 3, 4, 5, 8
	record := func(kind byte, content ...byte) []byte {
		return append([]byte{1, kind, 0, 1, byte(len(content) >> 8), byte(len(content)), 0, 0}, content...)
	}
	var pairs []byte
	for name, value := range variables {
		pairs = binary.BigEndian.AppendUint32(append(pairs, byte(len(name))), 1<<31|uint32(len(value)))
		pairs = append(pairs, name+value...)
	}
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(harness.Timeout))
	if _, err := conn.Write(slices.Concat(record(begin, 0, 1, 0, 0, 0, 0, 0, 0), record(params, pairs...), record(params), record(stdin))); err != nil {
		return "", err
	}
	var output []byte
	rest, err := io.ReadAll(conn)
	for err == nil && len(rest) >= headerSize && rest[1] != end {
		size, padding := headerSize+int(binary.BigEndian.Uint16(rest[4:])), int(rest[6])
		output, rest = append(output, rest[headerSize:size]...), rest[size+padding:]
	}
	return string(output), err
}
