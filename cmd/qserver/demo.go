package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/demo"
	"qserver/cmd/qserver/server"
)

func demoCommand() cli.Command {
	return cli.Command{
		Name:  "demo",
		Usage: "[flags]",
		Short: "try the dashboard",
		Help: `Starts a temporary server that simulates a small shop. Some jobs fail, and a deploy takes down the
workers of the mail queue; the dashboard reports the outage about a minute later. One seller floods
the queue product.import, where groups let the other sellers' jobs pass. Ctrl-C stops the server
and deletes its data.

  qserver demo     then open http://127.0.0.1:1978 in a browser
`,
		Run: parseAndRunDemo,
	}
}

// parseAndRunDemo implements qserver demo, which accepts only a loopback address.
func parseAndRunDemo(ctx context.Context, args, _ []string, stdout, _ io.Writer) error {
	flags := cli.NewFlags("demo")
	address := flags.String("admin", "ADDRESS", "127.0.0.1:1978",
		"dashboard address; if the default is in use, a free port is chosen")
	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}

	host, _, err := net.SplitHostPort(*address)
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	if err != nil || !loopback {
		return cli.UsageError("-admin is %q: the demo has no authentication, "+
			"so it needs a loopback address, such as 127.0.0.1:1978", *address)
	}

	return runDemo(ctx, *address, stdout)
}

// runDemo starts a server in a temporary directory and sends it simulated traffic until it stops. It then deletes the
// directory.
func runDemo(ctx context.Context, address string, stdout io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "qserver-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	dataDir := filepath.Join(dir, "data")
	if err := demo.WritePast(dataDir); err != nil {
		return err
	}

	args := []string{
		"-data", dataDir,
		"-admin", availableAddress(address),
		"-listen", "127.0.0.1:0",
		"-drain", "1s",
		"-job-log", "64MiB",
		"-log", filepath.Join(dir, "log"),
	}
	cfg, err := config.Parse(args, nil) // ignore the environment
	if err != nil {
		return cli.WithCode(cli.ExitUsage, err)
	}

	return serveWithSimulation(ctx, cfg, stdout)
}

// serveWithSimulation runs a server and, once that is ready, the simulation. When either ends, it stops the other.
func serveWithSimulation(ctx context.Context, cfg *config.Config, stdout io.Writer) error {
	ctx, cancel := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer cancel()

	var simulation sync.WaitGroup
	var simulationErr error
	startSimulation := func(srv *server.Server) {
		fmt.Fprintf(stdout, "Open http://%s in a browser.\n"+
			"Memcached clients connect to %s.\n"+
			"A simulated outage begins in about a minute. Press Ctrl-C to stop the demo.\n",
			srv.AdminAddr(), srv.Addr())

		simulation.Go(func() {
			defer cancel()
			err := demo.Run(ctx, srv.Addr(), srv.AdminAddr())
			if ctx.Err() == nil { // an interrupted setup is no error
				simulationErr = err
			}
		})
	}
	serveErr := serve(ctx, cfg, io.Discard, io.Discard, startSimulation)

	cancel()
	simulation.Wait()
	return errors.Join(simulationErr, serveErr)
}

// availableAddress returns address if it can be listened on, and otherwise a loopback address that selects a free port.
func availableAddress(address string) string {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return "127.0.0.1:0"
	}
	defer listener.Close()

	return listener.Addr().String()
}
