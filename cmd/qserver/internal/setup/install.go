package setup

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/storage/folder"
	"qserver/storage/ulog"
)

// install sets the machine up as the bundle's host named node. It adds the bundle's files that are missing, writes the
// configuration unless the operator has edited it, and starts the service.
func install(ctx context.Context, setupBundle *bundle, node string, target *machine, out reporter) error {
	// Before changing anything, check that the bundle agrees with what is already installed.
	existing, err := compareInstalled(setupBundle, target)
	if err != nil {
		return err
	}

	newConfig := renderConfiguration(setupBundle.Plan, node, target.dataPath())
	changes := existing.config.missingSettings(newConfig)
	if err := existing.checkConflict(setupBundle.Plan, node, changes, target); err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("nothing was changed, because %w", err))
	}

	if err := installMissingFiles(setupBundle, existing, target, out); err != nil {
		return err
	}

	// A configuration that was edited, or is already up to date, is only checked.
	keepConfig := existing.config.edited || existing.config.text == newConfig
	if keepConfig {
		err = checkKeptConfiguration(ctx, target, changes, out)
	} else {
		err = replaceConfiguration(ctx, target, existing.config, newConfig)
	}
	if err != nil {
		return err
	}

	// An interrupted installation may have renamed a file without making that durable.
	if err := (ulog.OS{}).SyncDir(target.configPath("")); err != nil {
		return err
	}
	out.printLine("Installed %s in %s, for %s.", node, target.configPath(""), setupBundle.Plan)

	addedFiles := len(existing.missing) > 0
	changedSettings := !keepConfig && changesNeedRestart(changes)
	needsRestart := addedFiles || changedSettings
	return target.startService(ctx, needsRestart, out)
}

// checkKeptConfiguration checks the installed configuration, and warns of the changes that it lacks.
func checkKeptConfiguration(ctx context.Context, target *machine, changes []string, out reporter) error {
	if err := target.checkConfig(ctx, target.configPath(configFile)); err != nil {
		return err
	}

	if len(changes) > 0 {
		out.warn("kept %s, which was edited; a new one would have:\n  %s",
			target.configPath(configFile), strings.Join(changes, "\n  "))
	}
	return nil
}

// changesNeedRestart reports whether a running server must restart to apply the changed settings. A running cluster
// keeps its own list of members, so a new list alone needs no restart.
func changesNeedRestart(changes []string) bool {
	onlyMembers := len(changes) == 1 && strings.HasPrefix(changes[0], "cluster:")
	return len(changes) > 0 && !onlyMembers
}

// installMissingFiles writes the bundle's files that the machine lacks, and warns of those that differ.
func installMissingFiles(setupBundle *bundle, existing installedFiles, target *machine, out reporter) error {
	if err := target.makeDirectories(); err != nil {
		return err
	}

	if err := target.removeLeftovers(); err != nil {
		return err
	}

	for _, name := range existing.missing {
		if err := target.write(name, setupBundle.Files[name]); err != nil {
			return err
		}
	}

	for _, name := range existing.different {
		out.warn("kept %s, which differs from the bundle's; all nodes and the setup directory should have the same",
			target.configPath(name))
	}
	return nil
}

// installedFiles is how the machine's files compare with a bundle's.
type installedFiles struct {
	missing, different []string // of the nodeFiles
	config             installedConfiguration
}

// compareInstalled finds out which of a bundle's files are missing or different on the machine, and reads the
// machine's configuration.
func compareInstalled(setupBundle *bundle, target *machine) (found installedFiles, err error) {
	for _, name := range nodeFiles {
		content, exists, err := readIfExists(target.configPath(name))
		if err != nil {
			return found, err
		}

		switch {
		case !exists:
			found.missing = append(found.missing, name)
		case !bytes.Equal(content, setupBundle.Files[name]):
			found.different = append(found.different, name)
		}
	}

	found.config, err = readConfiguration(target.configPath(configFile))
	return found, err
}

// checkConflict returns an error if the files on this machine conflict with the setup bundle that is to be installed.
// missingSettings are the bundle's settings that the machine's configuration file lacks. Edits to that file are a
// conflict only at the first installation.
func (f installedFiles) checkConflict(setupPlan plan, node string, missingSettings []string, target *machine) error {
	if err := f.checkSameCluster(setupPlan, target); err != nil {
		return err
	}

	isFirstInstallation := slices.Contains(f.missing, secretFile)
	if isFirstInstallation {
		if err := f.checkFirstInstallation(missingSettings, target); err != nil {
			return err
		}
	}

	return f.checkNodeAndRevision(setupPlan, node, missingSettings, target)
}

// checkSameCluster refuses a bundle that would take the machine out of its cluster.
func (f installedFiles) checkSameCluster(setupPlan plan, target *machine) error {
	if slices.Contains(f.different, secretFile) {
		return fmt.Errorf("%s is another cluster's secret: use the bundle that this machine was set up with, "+
			"or see docs/init.md#start-over", target.configPath(secretFile))
	}

	if !setupPlan.isCluster() && !f.config.omitsKey("cluster") {
		return fmt.Errorf("%s belongs to a cluster, but the bundle is for %s: use the cluster's current bundle",
			target.configPath(configFile), setupPlan)
	}
	return nil
}

// checkFirstInstallation refuses existing files that could leave a server without the bundle's users or TLS.
func (f installedFiles) checkFirstInstallation(missingSettings []string, target *machine) error {
	if f.config.edited && slices.ContainsFunc(missingSettings, f.config.omitsKey) {
		return fmt.Errorf("%s was edited. Put these settings into it, but keep your own data directory and ports,"+
			" and repeat the command (docs/init.md#a-server-that-already-runs):\n%s",
			target.configPath(configFile), strings.Join(missingSettings, "\n"))
	}

	if len(f.different) > 0 {
		return fmt.Errorf("%s exists, and differs from the bundle's: see docs/init.md#a-server-that-already-runs",
			target.configPath(f.different[0]))
	}
	return nil
}

// checkNodeAndRevision refuses a configuration that was written for another node, or that an older bundle would change.
func (f installedFiles) checkNodeAndRevision(
	setupPlan plan, node string, missingSettings []string, target *machine,
) error {
	path := target.configPath(configFile)
	if f.config.node != "" && f.config.node != node {
		return fmt.Errorf("this machine is set up as %s, not %s; if that is wrong, move %s away and repeat the command",
			f.config.node, node, path)
	}

	wouldChange := !f.config.edited && len(missingSettings) > 0
	if wouldChange && setupPlan.Revision < f.config.revision {
		return fmt.Errorf("%s is from a newer bundle: use that one, or move the file away and repeat the command", path)
	}
	return nil
}

// replaceConfiguration makes text the machine's configuration, but only after qserver config has accepted it.
func replaceConfiguration(ctx context.Context, target *machine, old installedConfiguration, text string) error {
	candidate := target.configPath(candidateFile)
	if err := writeFile(candidate, []byte(text), 0o644, ownGroup); err != nil {
		return err
	}
	defer os.Remove(candidate)

	if err := target.checkConfig(ctx, candidate); err != nil {
		return err
	}

	// A server with the package's sample is stopped first, so that an interruption cannot leave it running without
	// users under a configuration that has them.
	if old.isSample() {
		if err := target.stopService(ctx); err != nil {
			return err
		}
	}

	return folder.Install(candidate, target.configPath(configFile))
}
