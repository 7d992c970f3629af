package setup

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/storage/datadir"
)

// install sets the machine up as the bundle's host named node. It adds the bundle's files that are missing, writes the
// configuration unless the operator has edited it, and starts the service.
func install(ctx context.Context, setupBundle *bundle, node string, target *machine, out reporter) error {
	// Before changing anything, check that the bundle agrees with what is already installed.
	existing, err := compareInstalled(setupBundle, target)
	if err != nil {
		return err
	}

	generated := renderConfiguration(setupBundle.Plan, node, target.dataPath())
	newConfig := withSharedSettings(generated, setupBundle.Settings)
	keepConfig := existing.config.edited || existing.config.isEquivalent(newConfig)

	missingSettings := existing.config.missingSettings(generated)
	if err := existing.checkConflict(setupBundle, node, missingSettings, keepConfig, target); err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("nothing was changed, because %w", err))
	}

	if err := installMissingFiles(setupBundle, existing, target, out); err != nil {
		return err
	}

	// A configuration that was edited, or is already up to date, is only checked.
	if keepConfig {
		err = checkKeptConfiguration(ctx, target, existing.config, missingSettings, setupBundle.Settings, out)
	} else {
		err = replaceConfiguration(ctx, target, existing.config, newConfig, out)
	}
	if err != nil {
		return err
	}

	// An interrupted installation may have renamed a file without making that durable.
	if err := syncDirectories(target.configPath("")); err != nil {
		return err
	}
	out.printLine("Installed %s in %s, for %s.", node, target.configPath(""), setupBundle.Plan)

	addedFiles := len(existing.missing) > 0
	changedSettings := !keepConfig && existing.config.changeTo(newConfig).needsRestart
	needsRestart := addedFiles || changedSettings
	return target.startService(ctx, needsRestart, out)
}

// checkKeptConfiguration checks the installed configuration. It warns if that lacks some of the settings that init
// writes, which are in missing, or has other shared settings than the bundle.
func checkKeptConfiguration(
	ctx context.Context, target *machine, kept installedConfiguration, missing, shared []string, out reporter,
) error {
	path := target.configPath(configFile)
	if err := target.checkConfig(ctx, path, out); err != nil {
		return err
	}

	if len(missing) > 0 {
		out.warn("kept %s, which was edited; a new one would have:\n  %s", path, strings.Join(missing, "\n  "))
	}
	if !slices.Equal(kept.shared, shared) {
		out.warn("kept %s, whose shared settings differ from the bundle's; %s", path, updateAdvice)
	}
	return nil
}

const updateAdvice = "if the bundle is the current one, repeat the command with -update"

// installMissingFiles writes the bundle's files that the machine lacks, and warns of those that differ.
func installMissingFiles(setupBundle *bundle, existing installedFiles, target *machine, out reporter) error {
	if err := target.makeDirectories(); err != nil {
		return err
	}

	// A backup that was restored before the installation may belong to root. systemd would correct that too, but only
	// after the check of the configuration.
	if existing.isFirstInstallation() && !existing.config.edited && target.user != nil {
		if err := changeOwner(target.dataPath(), target.user); err != nil {
			return err
		}
	}

	if err := target.removeLeftovers(); err != nil {
		return err
	}

	for _, name := range existing.missing {
		if err := target.write(name, setupBundle.Files[name]); err != nil {
			return err
		}
	}

	if existing.isFirstInstallation() || existing.lacksRevision(setupBundle) {
		if err := target.write(revisionFile, formatRevision(setupBundle.Plan.Revision)); err != nil {
			return err
		}
	}

	for _, name := range existing.different {
		out.warn("kept %s, which differs from the bundle's; %s", target.configPath(name), updateAdvice)
	}
	return nil
}

// installedFiles is how the machine's files compare with a bundle's.
type installedFiles struct {
	missing, different []string // of the nodeFiles
	users              []byte   // the content of the usersFile
	config             installedConfiguration
	revision           int64 // from the revisionFile, or else from the configuration's stamp
	hasRevisionFile    bool
}

// compareInstalled finds out which of a bundle's files are missing or different on the machine, and reads the
// machine's configuration.
func compareInstalled(setupBundle *bundle, target *machine) (found installedFiles, err error) {
	for _, name := range nodeFiles {
		content, exists, err := readIfExists(target.configPath(name))
		if err != nil {
			return found, err
		}

		if name == usersFile {
			found.users = content
		}

		switch {
		case !exists:
			found.missing = append(found.missing, name)
		case !sameContent(name, content, setupBundle.Files[name]):
			found.different = append(found.different, name)
		}
	}

	found.config, err = readConfiguration(target.configPath(configFile))
	if err != nil {
		return found, err
	}

	found.revision, found.hasRevisionFile, err = readRevision(target.configPath(revisionFile))
	if !found.hasRevisionFile {
		found.revision = found.config.revision
	}
	return found, err
}

// sameContent reports whether two versions of one of the nodeFiles mean the same to a server, whatever their line ends.
func sameContent(name string, a, b []byte) bool {
	normalize := func(content []byte) []byte {
		if name != secretFile { // within a secret, every byte counts
			content = bytes.ReplaceAll(content, []byte("\r\n"), []byte("\n"))
		}
		return bytes.TrimSpace(content)
	}
	return bytes.Equal(normalize(a), normalize(b))
}

// isFirstInstallation reports whether no bundle has been installed on the machine yet. The secret does not prove the
// opposite, because a server that was set up by hand has one too.
func (f installedFiles) isFirstInstallation() bool {
	if slices.Contains(f.missing, secretFile) {
		return true
	}
	if f.hasRevisionFile || f.config.node != "" {
		return false
	}

	// Release 1.6 left no trace in a configuration of the operator's, but required users in it.
	lacksUsers := f.config.text != "" && f.config.omitsKey("auth-file")
	return len(f.missing) > 0 || lacksUsers
}

// lacksRevision reports whether the machine has yet to record the bundle's revision. It records no outdated bundle's.
func (f installedFiles) lacksRevision(setupBundle *bundle) bool {
	isRecorded := f.hasRevisionFile && f.revision == setupBundle.Plan.Revision
	return !isRecorded && setupBundle.checkFollows(f.revision) == nil
}

// checkConflict returns an error if the files on this machine conflict with the setup bundle that is to be installed.
// missingSettings are the bundle's settings that the machine's configuration file lacks. Edits to that file are a
// conflict only at the first installation. keepConfig is true if the file will stay as it is.
func (f installedFiles) checkConflict(
	setupBundle *bundle, node string, missingSettings []string, keepConfig bool, target *machine,
) error {
	if err := f.checkSameCluster(setupBundle.Plan, target); err != nil {
		return err
	}

	if f.isFirstInstallation() {
		if err := f.checkFirstInstallation(missingSettings, target); err != nil {
			return err
		}
	}
	if err := f.checkCAPair(target); err != nil {
		return err
	}

	return f.checkNodeAndRevision(setupBundle, node, keepConfig, target)
}

// checkCAPair refuses to put the bundle's CA key beside another certificate, or its certificate beside another key.
func (f installedFiles) checkCAPair(target *machine) error {
	isOfCA := func(name string) bool { return name == caFile || name == caKeyFile }

	i := slices.IndexFunc(f.different, isOfCA)
	if i >= 0 && slices.ContainsFunc(f.missing, isOfCA) {
		return fmt.Errorf("%s differs from the bundle's, and the CA's other file is missing; %s",
			target.configPath(f.different[i]), updateAdvice)
	}
	return nil
}

// checkSameCluster refuses a bundle that would take the machine out of its cluster.
func (f installedFiles) checkSameCluster(setupPlan plan, target *machine) error {
	if slices.Contains(f.different, secretFile) {
		return fmt.Errorf("%s is another cluster's secret: use the bundle that this machine was set up with, "+
			"or see docs/init.md#if-you-lose-the-setup-directory or docs/init.md#start-over",
			target.configPath(secretFile))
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

// checkNodeAndRevision refuses a configuration that was written for another node, and any change from an outdated
// bundle.
func (f installedFiles) checkNodeAndRevision(setupBundle *bundle, node string, keepConfig bool, target *machine) error {
	if f.config.node != "" && f.config.node != node {
		return fmt.Errorf("this machine is set up as %s, not %s; if that is wrong, move %s away and repeat the command",
			f.config.node, node, target.configPath(configFile))
	}

	replacesConfig := f.config.node != "" && !keepConfig
	refillsFiles := len(f.missing) > 0 && !f.isFirstInstallation()
	if replacesConfig || refillsFiles {
		return setupBundle.checkFollows(f.revision)
	}
	return nil
}

// replaceConfiguration makes text the machine's configuration, but only after qserver config has accepted it.
func replaceConfiguration(
	ctx context.Context, target *machine, old installedConfiguration, text string, out reporter,
) error {
	candidate := target.configPath(candidateFile)
	if err := writeFile(candidate, []byte(text), 0o644, ownGroup); err != nil {
		return err
	}
	defer os.Remove(candidate)

	if err := old.changeTo(text).markRestart(candidate); err != nil {
		return err
	}
	if err := target.checkConfig(ctx, candidate, out); err != nil {
		return err
	}

	// A server with the package's sample is stopped first, so that an interruption cannot leave it running without
	// users under a configuration that has them.
	if old.isSample() {
		if err := target.stopService(ctx); err != nil {
			return err
		}
	}

	return datadir.Install(candidate, target.configPath(configFile))
}
