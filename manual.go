// Package qserver embeds the manual. It is in the root because a package can embed only the files below it.
//
// The program is [qserver/cmd/qserver].
package qserver

import (
	"embed"
	"io/fs"
)

// Besides docs, these are the pages and examples that it sends users to. All of them add to the size of the binary.
//
//go:embed docs README.md bench/RESULTS.md bench/charts/*.svg clients/*/README.md scripts/clients/[a-z]*.*
//go:embed packaging/container.yaml packaging/kubernetes.yaml packaging/qserver.service
var manual embed.FS

// Manual returns the manual and its examples by their paths in the repository, such as "docs/backup.md".
func Manual() fs.FS { return manual }
