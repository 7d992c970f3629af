package maintenance

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"qserver/internal/shell"
	"qserver/storage/offline"
	"qserver/storage/restores"
)

// savedAt returns the time that the backup stands for: its start, or the enqueue time of its newest job if that is
// later. For a snapshot without jobs, that is the Unix epoch.
func (s *backupSource) savedAt(report offline.SnapshotReport) time.Time {
	newest := time.UnixMilli(report.NewestMS).UTC()
	if s.file != nil && s.file.Header.Created.After(newest) {
		return s.file.Header.Created.UTC()
	}
	return newest
}

// importHint returns lines with the command that recovers the jobs that the backup lacks, from the data that dir had
// before the restore.
func (s *backupSource) importHint(dir string, report offline.SnapshotReport, environ []string) string {
	oldDir := shell.Quote(filepath.Clean(dir) + ".old")
	intro := "If you moved newer data to " + oldDir + ", start the server, and run this before any worker"
	if replaced, _ := restores.Replaced(dir); len(replaced) > 0 { // a hint is worth no error
		oldDir = shell.Quote(replaced[0])
		intro = "To recover newer jobs, start the server, and run this before any worker.\n" +
			"In a cluster, run it on every node, as each may have other jobs"
		if len(replaced) > 1 {
			intro += ".\nName the directory that was last in use, of " + strings.Join(replaced, ", ")
		}
	}

	command := "qserver import " + oldDir + " -state all"
	if slices.ContainsFunc(environ, func(entry string) bool { return strings.HasPrefix(entry, "SUDO_USER=") }) {
		command = "sudo " + command
	}

	mayLackOlderJobs := report.Recount || s.lacksCorruptRows(report)
	if !mayLackOlderJobs {
		command += fmt.Sprintf(" -since %s@%d", s.savedAt(report).Format(time.RFC3339Nano), report.NextID)
	}
	return fmt.Sprintf("%s:\n  %s\n", intro, command)
}
