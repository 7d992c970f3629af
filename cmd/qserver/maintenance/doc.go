// Package maintenance has the subcommands that work on a data folder without its server. Each has a file of its name.
package maintenance

import "qserver/cmd/qserver/cli"

// Commands lists them in the order of the help.
func Commands() []cli.Command {
	return cli.Escaping(checkCommand(), restoreCommand(), repairCommand(), defragCommand(), ulogCommand(), rejoinCommand())
}
