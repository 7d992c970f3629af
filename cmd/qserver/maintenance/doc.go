// Package maintenance implements the offline subcommands, which work directly on a data directory or backup.
//
// Start reading at [Commands]. Each subcommand is a [cli.Command] in the file of the same name. [RecoverNode]
// implements qserver cluster recover.
package maintenance

import "qserver/cmd/qserver/cli"

// Commands returns the subcommands in the order in which the help lists them.
func Commands() []cli.Command {
	return cli.Escaping(
		checkCommand(),
		restoreCommand(),
		repairCommand(),
		defragCommand(),
		ulogCommand(),
		rejoinCommand(),
	)
}
