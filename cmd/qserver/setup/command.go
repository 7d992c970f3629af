// Package setup implements qserver init, which sets up a secure server or cluster in two steps.
//
// The first step runs on the operator's machine. It writes the secrets into the setup directory, and packs those that
// the nodes need into a bundle, together with the plan of the cluster: see prepare. The second runs on each node. It
// installs the bundle's files and a configuration, and starts the service: see install. Later changes take the same
// two steps, and reach an installed node with -update: see update.
package setup

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/term"

	"qserver/cmd/qserver/cli"
	"qserver/internal/value"
)

// Command returns qserver init.
func Command() cli.Command {
	return cli.Command{
		Name:  "init",
		Usage: "[flags] [HOST…]",
		Short: "set up TLS, users and nodes",
		Help: `Sets up a cluster on hosts that have the package installed, or a single server on one host:

  qserver init q1 q2 q3
  ssh q1 sudo qserver init -node q1 < qserver-setup/bundle      (likewise q2 and q3)
  qserver apply -yes qserver-setup/queues.yaml -server q1

The first command works offline. It writes a CA, the cluster's secret, three users and starting
settings into a private directory, and adds the hosts to your server list. Each HOST is the name
or IP address by which clients and the other nodes reach a node. Repeat the command to change the
hosts or options, or after you edit the directory; whatever you omit stays as it was.

The second command installs the bundle in /etc/qserver, checks it, and starts the service.
Without -update, neither command replaces a secret or an edited file. Data is never replaced.
See docs/production.md and docs/init.md.
`,
		Run: func(ctx context.Context, args, _ []string, stdout, stderr io.Writer) error {
			return run(ctx, args, os.Stdin, reporter{stdout: stdout, stderr: stderr})
		},
	}
}

// reporter tells the user what a step has done. Secrets never go there.
type reporter struct{ stdout, stderr io.Writer }

func (r reporter) printLine(format string, args ...any) { fmt.Fprintf(r.stdout, format+"\n", args...) }

func (r reporter) warn(format string, args ...any) {
	fmt.Fprintf(r.stderr, "qserver: warning: "+format+"\n", args...)
}

// run implements qserver init. With -node it installs a bundle, and otherwise it prepares the setup directory.
func run(ctx context.Context, args []string, stdin *os.File, out reporter) error {
	flags := cli.NewFlags("init")
	first := flags.Group("Flags for the first command")
	dir := first.String("dir", "DIR", "qserver-setup", "the setup directory")
	loadBalancer := first.String("load-balancer", "NAME", "",
		"clients connect to this name or address, so the certificates cover it")
	plainMemcached := first.Bool("plain-memcached", "no TLS on the memcached port, for clients such as PHP's Memcached")
	kubernetes := first.String("kubernetes", "NAMESPACE/NAME", "",
		"instead of hosts: write the Secrets for this release of the Helm chart")
	second := flags.Group("Flags for the second command")
	node := second.String("node", "HOST", "", "which of the bundle's hosts this machine is")
	root := second.String("root", "DIR", "", "install under DIR for the current user, and start nothing")
	isUpdate := second.Bool("update",
		"give an installed node the bundle's users, CA and settings.yaml, all or nothing, and reload it. It says "+
			"if the node needs a restart, keeps the node's own settings, and refuses an older bundle or another "+
			"cluster's")
	var options updateOptions
	second.BoolVar(&options.dryRun, "dry-run", "with -update: check and report the update, but change nothing")
	second.BoolVar(&options.asJSON, "json", `with -update: print JSON, with the fields "changed" and "needs_restart"`)

	hosts, err := cli.ParseOperands(flags, args)
	if err != nil {
		return err
	}

	if err := checkUsage(flags, hosts); err != nil {
		return err
	}
	if (options.dryRun || options.asJSON) && !*isUpdate {
		return cli.UsageError("init: -dry-run and -json need -node and -update; nothing was changed")
	}

	if flags.Given("node") {
		err = runOnNode(ctx, *node, *root, *isUpdate, options, stdin, out)
	} else {
		change := planChange{
			hosts:          hosts,
			loadBalancer:   ifGiven(flags.Given("load-balancer"), loadBalancer),
			plainMemcached: ifGiven(flags.Given("plain-memcached"), plainMemcached),
			kubernetes:     release(*kubernetes),
		}
		err = prepare(ctx, directory(*dir), change, out)
	}
	if err != nil {
		return fmt.Errorf("init: %w", err)
	}
	return nil
}

// ifGiven returns option if it was on the command line, and otherwise nil, which leaves it as it was.
func ifGiven[T any](given bool, option *T) *T {
	if !given {
		return nil
	}
	return option
}

// checkUsage rejects empty values and flags that do not go together. given holds the flags on the command line.
func checkUsage(flags *cli.Flags, hosts []string) error {
	for _, name := range []string{"dir", "node", "root", "kubernetes"} {
		if flags.Given(name) && flags.Lookup(name).Value.String() == "" {
			return cli.UsageError("init: -%s is empty", name)
		}
	}

	describesCluster := len(hosts) > 0 || flags.Given("dir") || flags.Given("load-balancer") || flags.Given("plain-memcached") ||
		flags.Given("kubernetes")
	switch {
	case flags.Given("node") && describesCluster:
		return cli.UsageError("init: -node reads the hosts and options from the bundle on standard input, " +
			"and takes only -root, -update, -dry-run and -json (qserver init -help)")
	case flags.Given("root") && !flags.Given("node"):
		return cli.UsageError("init: -root needs -node; to choose the setup directory, use -dir")
	case flags.Given("update") && !flags.Given("node"):
		return cli.UsageError("init: -update needs -node; to update the bundle, run qserver init without -update")
	case flags.Given("plain-memcached") && slices.ContainsFunc(hosts, isBoolean):
		return cli.UsageError("init: a value for -plain-memcached needs an equals sign, as in -plain-memcached=false")
	}
	return nil
}

// isBoolean reports whether word is a value for a boolean flag, such as "false" or "on".
func isBoolean(word string) bool {
	_, err := value.ParseBool(word)
	return err == nil
}

// runOnNode implements qserver init -node, which sets this machine up as the host named node. root is the directory to
// install under, or "" for a system-wide installation. isUpdate is the flag -update.
//
// stdin supplies the bundle: the list of hosts and their secrets, written by an earlier qserver init.
func runOnNode(
	ctx context.Context, node, root string, isUpdate bool, options updateOptions, stdin *os.File, out reporter,
) error {
	if term.IsTerminal(int(stdin.Fd())) {
		return cli.UsageError("-node reads the bundle from standard input: add < qserver-setup/bundle")
	}

	setupBundle, err := readBundle(stdin)
	if err != nil {
		return fmt.Errorf("standard input: %w; nothing was changed", err)
	}

	if setupBundle.Plan.Kubernetes != "" {
		return cli.UsageError("the bundle is for Kubernetes: apply %s instead; nothing was changed", secretsFile)
	}

	if err := setupBundle.checkCA(time.Now(), out); err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("nothing was changed, because of the bundle's CA: %w", err))
	}

	node, err = setupBundle.Plan.findHost(node) // the name as the bundle spells it
	if err != nil {
		return err
	}

	localMachine, err := inspectLocalMachine(ctx, root)
	if err != nil {
		return err
	}

	if root == "" {
		warnIfOtherHost(setupBundle.Plan, node, out)
	}

	unlock, err := localMachine.lock()
	if err != nil {
		return err
	}
	defer unlock()

	if isUpdate {
		return update(ctx, setupBundle, node, localMachine, options, out)
	}
	return install(ctx, setupBundle, node, localMachine, out)
}

// warnIfOtherHost warns if the machine's name suggests that the command was meant for another of the hosts.
func warnIfOtherHost(setupPlan plan, node string, out reporter) {
	hostname, _ := os.Hostname()
	if other := setupPlan.likelierHost(node, hostname); other != "" {
		out.warn("you gave -node %s, but by its name this machine is %s; to correct that, see docs/init.md#on-a-node",
			node, other)
	}
}
