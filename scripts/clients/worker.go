// A worker in Go that runs a program for each job: go run worker.go QUEUE PROGRAM [ARG]…
//
// The program gets the job as its standard input. An exit code other than 0 says that the job failed. docs/workers.md has the
// environment variables and what the worker does about failures.
package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"log"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	qserver "qserver/clients/go"
)

// work runs the program from the command line, with the job as its standard input. If the program fails, the error
// ends with what it printed last on its standard error.
func work(_ context.Context, job *qserver.Job) error {
	var stderrTail tail
	cmd := exec.Command(os.Args[2], os.Args[3:]...)
	cmd.Stdin = bytes.NewReader(job.Body)
	cmd.Stdout = os.Stdout
	cmd.Stderr = io.MultiWriter(os.Stderr, &stderrTail)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that Ctrl-C reaches only the worker, not the job

	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderrTail))
	}
	return nil
}

// tail keeps the end of what is written to it.
type tail []byte

// Write appends data, and then discards all but the last bytes.
func (t *tail) Write(data []byte) (int, error) {
	*t = append(*t, data...)

	const maxBytes = 1000
	excess := max(0, len(*t)-maxBytes)
	*t = slices.Clone((*t)[excess:])
	return len(data), nil
}

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: go run worker.go QUEUE PROGRAM [ARG]…")
		const exitUsage = 64
		os.Exit(exitUsage)
	}

	client, err := qserver.NewClient(serverURL())
	if err != nil {
		log.Fatal(err)
	}

	queues := strings.Split(os.Args[1], "/or=") // QUEUE may name several, as in mail/or=reports
	worker := qserver.Worker{Client: client, Queues: queues, Handler: work}
	worker.Lease, _ = envSeconds("LEASE")
	if backoff, ok := envSeconds("BACKOFF"); ok {
		// BACKOFF=0 leaves the delay before a retry to the queue's own setting.
		worker.Backoff = cmp.Or(backoff, qserver.QueueBackoff)
	}

	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer cancel()
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
}

// serverURL builds a URL from SERVER or QSERVER_URL. SERVER_USER, SERVER_PASSWORD and SERVER_CA supply the credentials
// and the CA, unless the URL has its own.
func serverURL() string {
	server := cmp.Or(os.Getenv("SERVER"), os.Getenv("QSERVER_URL"), "127.0.0.1")
	if !strings.Contains(server, "://") {
		server = "qserver://" + urlHost(server)
	}

	scheme, rest, _ := strings.Cut(server, "://")
	hosts, query, _ := strings.Cut(rest, "?")

	if user := os.Getenv("SERVER_USER"); user != "" && !strings.Contains(hosts, "@") {
		hosts = escape(user) + ":" + escape(os.Getenv("SERVER_PASSWORD")) + "@" + hosts
	}
	if ca := os.Getenv("SERVER_CA"); ca != "" {
		query = "ca=" + escape(ca) + "&" + query // a ca= in the URL comes later, and so overrides this one
	}

	return scheme + "://" + hosts + "?" + query
}

// urlHost converts a server's address to the host part of a URL.
func urlHost(address string) string {
	switch {
	case strings.Contains(address, "/"): // the path of a Unix socket
		return escape(address)
	case strings.HasPrefix(address, ":"): // only a port
		return "127.0.0.1" + address
	}
	return strings.ReplaceAll(address, "%", "%25") // an IPv6 zone, as in [fe80::1%eth0]
}

// escape percent-encodes text for any part of a URL. A space becomes %20, because + means a space only in a query.
func escape(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }

// envSeconds reads a duration in seconds from an environment variable. ok is false if it is unset or not a number.
func envSeconds(variable string) (duration time.Duration, ok bool) {
	text := os.Getenv(variable)
	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil && text != "" {
		log.Printf("%s=%s is ignored: it must be a number of seconds", variable, text)
	}

	return time.Duration(seconds * float64(time.Second)), err == nil
}
