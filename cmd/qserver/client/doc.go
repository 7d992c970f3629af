// Package client has the subcommands that ask a running server over its HTTP port. Each has a file of its name. admin/api/openapi.yaml describes
// the server's responses, internal/apitypes defines them, and views.go formats them.
package client

import "qserver/cmd/qserver/cli"

// Commands lists them in the order of the help.
func Commands() []cli.Command {
	return cli.Escaping(
		topCommand(), statusCommand(), queuesCommand(), queueCommand(), classesCommand(), historyCommand(), workersCommand(), auditCommand(),
		peekCommand(), putCommand(), takeCommand(), retriesCommand(), failuresCommand(), deadCommand(), redriveCommand(),
		moveCommand(), cancelCommand(), purgeCommand(),
		pauseCommand(), resumeCommand(), setCommand(), applyCommand(), cronCommand(), markCommand(),
		backupCommand(), clusterCommand(), promoteCommand(), followCommand(),
	)
}
