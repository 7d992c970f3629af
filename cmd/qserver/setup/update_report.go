package setup

import (
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// updateReport is what an update has done, or a dry run has found. It is the output of -json, so fields are added, but
// never renamed.
type updateReport struct {
	Node         string       `json:"node"`
	DryRun       bool         `json:"dry_run"`
	Changed      bool         `json:"changed"`
	NeedsRestart bool         `json:"needs_restart"`
	Service      servicePhase `json:"service"`
	Files        []string     `json:"files"`
	Changes      []string     `json:"changes"`
	Unshared     []string     `json:"unshared_settings"`

	revision  int64     // of the bundle
	changedAt time.Time // when the node's settings last changed: see markRestart
}

// report describes the update, for a server in the given state.
func (u *nodeUpdate) report(target *machine, state serviceState) (updateReport, error) {
	info, err := os.Stat(target.configPath(configFile))
	if err != nil {
		return updateReport{}, err
	}
	changedAt := info.ModTime()

	files := slices.Sorted(maps.Keys(u.files))
	files = slices.DeleteFunc(files, func(name string) bool { return name == revisionFile })

	changedSinceStart := !state.started.IsZero() && changedAt.After(state.started)
	return updateReport{
		Node:         u.node,
		Changed:      len(files) > 0,
		NeedsRestart: state.phase != serviceStopped && (u.config.needsRestart || changedSinceStart),
		Service:      state.phase,
		Files:        orEmpty(files),
		Changes:      orEmpty(slices.Concat(u.users, u.config.differences)),
		Unshared:     orEmpty(u.unshared),
		revision:     u.revision,
		changedAt:    changedAt,
	}, nil
}

// orEmpty keeps a list from becoming null in JSON.
func orEmpty(list []string) []string { return append([]string{}, list...) }

// printChanges tells the operator what the update has changed, or would change.
func (r updateReport) printChanges(out reporter) {
	needed, updated := "needed", "Updated"
	if r.DryRun {
		needed, updated = "needs", "Would update"
	}

	revision := describeRevision(r.revision)
	if r.Changed {
		out.printLine("%s %s to the bundle %s: %s.", updated, r.Node, revision, strings.Join(r.Files, ", "))
	} else {
		out.printLine("%s %s no change for the bundle %s. "+
			"If you have edited the setup directory since, run qserver init there first.", r.Node, needed, revision)
	}

	for _, line := range r.Changes {
		out.printLine("  %s", line)
	}
}

// printService prints whether the server uses the installed files, or needs a restart.
func (r updateReport) printService(out reporter) {
	switch {
	case r.DryRun && r.NeedsRestart:
		out.printLine("This dry run changed nothing. After the update, the server needs a restart for its settings.")
	case r.DryRun:
		out.printLine("This dry run changed nothing. After the update, the server needs no restart.")
	case r.Service == serviceUnmanaged:
		out.printLine("No systemd service runs it. By default, a running server reloads its users and CA. "+
			"Restart it if it started before %s, when its settings last changed.", formatTime(r.changedAt))
	case r.Service == serviceStopped:
		out.printLine("The service is not running. It will use the update when you start it: systemctl start qserver")
	case r.NeedsRestart:
		out.printLine("The service has reloaded its users and CA, but needs a restart for its settings. " +
			"Restart it, one node at a time: systemctl restart qserver")
	default:
		out.printLine("The service has reloaded its users and CA, and needs no restart.")
	}
}
