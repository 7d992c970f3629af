package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/server"
	"qserver/internal/fsync"
)

// testServerArgument selects runTestServer. The test servers of the client packages use it.
const testServerArgument = "test-server"

// errReset ends a test server's run so that an empty one can follow.
var errReset = errors.New("reset")

// runTestServer serves data that is never fsynced, until input ends. For each line of input, it starts over with no
// data, at the same socket and HTTP port, and logs again that it is ready.
//
// It cannot reach real data: it takes no -data, configuration file or variables, and creates each of its data
// directories itself, beside the socket.
func runTestServer(ctx context.Context, args []string, input io.Reader, stdout, stderr io.Writer) error {
	flags := flag.NewFlagSet(testServerArgument, flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	socket, admin := flags.String("socket", "", ""), flags.String("admin", "", "")
	if flags.Parse(args) != nil || flags.NArg() > 0 || *socket == "" || *admin == "" {
		return cli.UsageError("%s takes only -socket and -admin; use it through a client package", testServerArgument)
	}

	fsync.Disable()

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	resets := make(chan struct{})
	go func() {
		defer stop()
		for lines := bufio.NewScanner(input); lines.Scan(); {
			resets <- struct{}{}
		}
	}()

	var removals sync.WaitGroup
	defer removals.Wait()
	for {
		data, err := os.MkdirTemp(filepath.Dir(*socket), "data-")
		if err != nil {
			return err
		}

		cfg, err := parseServerFlags([]string{"-data", data, "-socket", *socket, "-admin", *admin,
			"-listen", "127.0.0.1:0", "-sync", "never", "-drain", "0s", "-allow-flush-all"}, nil, memlimit.FromCgroup)
		if err != nil {
			return errors.Join(err, os.Remove(data))
		}

		runCtx, endRun := context.WithCancelCause(ctx)
		err = serve(runCtx, cfg, stdout, stderr, func(srv *server.Server) {
			*admin = srv.AdminAddr()
			go func() {
				<-resets
				endRun(errReset)
			}()
		})
		endRun(nil)
		removals.Go(func() { os.RemoveAll(data) })

		if err != nil {
			return printedError{err}
		}
		if context.Cause(runCtx) != errReset {
			return nil
		}
	}
}
