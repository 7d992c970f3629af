package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
)

// systemConfigFile is the configuration file of the system packages. Subcommands read it by default. The server does
// not, so that a server started by hand never opens the service's data.
const systemConfigFile = "/etc/qserver/qserver.yaml"

// defaultConfigFile returns the configuration file that subcommands read: QSERVER_CONFIG if it is set, or else
// systemFile if it exists, or else "".
func defaultConfigFile(environ []string, systemFile string) string {
	if file := cli.Getenv(environ, "QSERVER_CONFIG"); file != "" {
		return file
	}

	if _, err := os.Stat(systemFile); err != nil {
		return ""
	}
	return systemFile
}

// onLocalServer makes commands default to the server that the configuration file describes, and report on
// standard error when they move to another node of a list.
func onLocalServer(commands ...cli.Command) []cli.Command {
	for i, command := range commands {
		commands[i].Run = func(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
			local, err := withLocalServer(args, environ, systemConfigFile)
			if err != nil {
				return err
			}

			if fileNamesServer := len(local) > len(environ); fileNamesServer && command.Name == "put" && workerHasURL(environ) {
				fmt.Fprintln(stderr, "warning: put uses the server of the configuration file, not the worker's QSERVER_URL; "+
					"pass -follow-up to use the URL, or select a server with -admin")
			}
			return command.Run(remote.WithNotes(ctx, stderr), args, local, stdout, stderr)
		}
	}
	return commands
}

// withLocalServer adds the address and CA from the configuration file to environ, unless the user has chosen a server.
func withLocalServer(args, environ []string, systemFile string) ([]string, error) {
	file := defaultConfigFile(environ, systemFile)
	if file == "" || !usesDefaultServer(args, environ) {
		return environ, nil
	}

	cfg, err := config.ParseHTTPPort(file, environ)
	if err != nil {
		return nil, settingsError(fmt.Errorf("%w; correct it, or choose a server with -admin", err))
	}

	// The packages and the image install a system file on every host, also where no server runs. As long as it leads only
	// to the default address, it must not override QSERVER_URL.
	address := remote.Reachable(cfg.Admin)
	if cli.Getenv(environ, "QSERVER_CONFIG") == "" && address == remote.DefaultAddress && !cfg.AdminTLSOnly() {
		return environ, nil
	}

	environ = append(slices.Clone(environ), "QSERVER_ADMIN="+address)
	if cfg.AdminTLSOnly() {
		ownCertificate := cmp.Or(cfg.TLSCert, cfg.TLSIssuerCert)
		caFile := cmp.Or(cfg.AdminCA, ownCertificate)
		environ = append(environ, "QSERVER_ADMIN_CA="+caFile)
		environ = append(environ, remote.OwnCertificateVariable+"="+ownCertificate)
	}
	return environ, nil
}

// usesDefaultServer reports whether a command needs a server, and the user has chosen none.
func usesDefaultServer(args, environ []string) bool {
	serverChosen := cli.Getenv(environ, "QSERVER_ADMIN") != "" || hasFlag(args, "admin", "server") || isFollowUp(args)
	wantsHelp := hasFlag(args, "help", "h")
	return !serverChosen && !wantsHelp
}

// isFollowUp reports whether args turn on -follow-up, with which put takes its server from QSERVER_URL.
func isFollowUp(args []string) bool {
	return hasFlag(args, "follow-up") && !slices.Contains(args, "-follow-up=false")
}

// workerHasURL reports whether a command runs inside a job whose worker was given a URL.
func workerHasURL(environ []string) bool {
	return cli.Getenv(environ, "QSERVER_JOB_ID") != "" && cli.Getenv(environ, "QSERVER_URL") != ""
}

// hasFlag reports whether args contains one of the named flags before any "--".
func hasFlag(args []string, names ...string) bool {
	for _, arg := range args {
		if arg == "--" {
			break
		}

		// A flag may be written as -name, --name or -name=value.
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && slices.Contains(names, name) {
			return true
		}
	}
	return false
}
