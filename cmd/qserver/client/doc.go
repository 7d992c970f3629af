// Package client implements the subcommands that send requests to a running server's HTTP port.
//
// Start at Commands, which lists them. Most are in a file of the same name, and mark.go is the shortest example.
// request.go has the shared request helpers. The main type is bulkRequest, which selects messages (selectors.go) and
// describes a bulk action on them (action.go). bulkCommand previews and runs it (action_run.go).
//
// admin/api/openapi.yaml describes the server's responses, internal/apitypes defines them, and views.go formats them.
package client

import "qserver/cmd/qserver/cli"

// Commands returns this package's subcommands in the order in which the help lists them.
func Commands() []cli.Command {
	return cli.Escaping(
		topCommand(), statusCommand(), queuesCommand(), queueCommand(),
		classesCommand(), historyCommand(), workersCommand(), auditCommand(), loginsCommand(),
		peekCommand(), putCommand(), takeCommand(), batchesCommand(),
		retriesCommand(), failuresCommand(), deadCommand(),
		redriveCommand(), moveCommand(), cancelCommand(), purgeCommand(),
		pauseCommand(), resumeCommand(), setCommand(), applyCommand(), cronCommand(), markCommand(),
		backupCommand(), importCommand(), clusterCommand(), promoteCommand(), followCommand(),
	)
}
