// Package qserver embeds the manual. It is in the root because a package can embed only the files below it.
//
// The program is [qserver/cmd/qserver].
package qserver

import (
	"embed"
	"io/fs"
)

// The same files as in packaging/copy-manual.
//
//go:embed README.md CHANGELOG.md CONTRIBUTING.md docs bench/*.md bench/charts/*.svg clients/*/README.md
//go:embed admin/api/openapi.yaml scripts/clients/*.*
//go:embed scripts/monitoring/alerts.yml scripts/monitoring/grafana.json scripts/monitoring/prometheus.yml
//go:embed packaging/container.yaml packaging/kubernetes.yaml packaging/qserver.service
var manual embed.FS

// Manual returns the manual and its examples by their paths in the repository, such as "docs/backup.md".
func Manual() fs.FS { return manual }
