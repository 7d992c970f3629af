package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
)

// update implements qserver init -node -update. It gives an installed node the bundle's users, CA and settings, and
// reloads it. It keeps no record of what remains to be done: each run reloads, and looks whether a restart is due.
func update(ctx context.Context, setupBundle *bundle, node string, target *machine, out reporter) error {
	existing, err := compareInstalled(setupBundle, target)
	if err != nil {
		return err
	}

	change, err := planUpdate(setupBundle, node, existing, target)
	if err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("nothing was changed, because %w", err))
	}

	files := &transaction{dir: target.configPath("")}
	if err := change.stage(ctx, files, target); err != nil {
		return errors.Join(fmt.Errorf("nothing was changed, because %w", err), files.finish())
	}

	state, err := commitAndReload(ctx, files, target, out)
	if err != nil {
		return errors.Join(err, files.finish())
	}
	if err := files.finish(); err != nil {
		return fmt.Errorf("the update is installed, but repeat the command to clean up: %w", err)
	}

	change.print(node, setupBundle.Plan.Revision, out)
	return reportService(target, state, change.config.needsRestart, out)
}

// stage adds the changed files to the transaction, and checks that the server could start with them.
func (u *nodeUpdate) stage(ctx context.Context, files *transaction, target *machine) error {
	if err := target.removeLeftovers(); err != nil {
		return err
	}

	var flags []string
	for _, name := range slices.Sorted(maps.Keys(u.files)) {
		if err := refuseLink(target.configPath(name)); err != nil {
			return err
		}

		mode, group := target.permissions(name)
		if err := files.add(name, u.files[name], mode, group); err != nil {
			return err
		}
		if flag, named := fileFlags[name]; named {
			flags = append(flags, "-"+flag, files.path(newVersion, name))
		}
	}

	if _, changed := u.files[configFile]; !changed {
		return target.checkConfig(ctx, target.configPath(configFile), flags...)
	}

	// Relative paths start at the configuration's directory, so the new one is checked under a second name there.
	candidate := target.configPath(candidateFile)
	if err := os.Link(files.path(newVersion, configFile), candidate); err != nil {
		return err
	}
	defer os.Remove(candidate)

	if err := u.config.markRestart(candidate); err != nil {
		return err
	}
	return target.checkConfig(ctx, candidate, flags...)
}

// refuseLink returns an error if path is a symbolic link, which means that another tool manages the file.
func refuseLink(path string) error {
	linked, err := isLink(path)
	if linked {
		err := fmt.Errorf("%s is a symbolic link: make the change where it leads, or replace it with a file", path)
		return cli.WithCode(cli.ExitConfig, err)
	}
	return err
}

// commitAndReload switches to the new files, and makes a running service load them. If either fails, it goes back to
// the old files.
func commitAndReload(ctx context.Context, files *transaction, target *machine, out reporter) (serviceState, error) {
	if err := files.commit(); err != nil {
		return serviceState{}, rollBack(files, err)
	}

	// The state is read only now, because a server that starts later has the new files anyway.
	state, err := target.serviceState(ctx)
	if err != nil {
		return state, rollBack(files, err)
	}
	if state.phase != serviceRunning {
		return state, nil
	}

	out.printLine("Waiting for the service to reload.") // a frozen one takes until systemd's timeout
	err = systemctl(ctx, "reload")
	if err == nil {
		return state, nil
	}
	err = rollBack(files, fmt.Errorf("the server did not reload: %w\n"+
		"Its log has the reason: journalctl -u qserver\n"+
		"Correct that, or stop the service, and repeat the command", err))

	// The server has loaded those of the new files that it could read. This reload may well fail like the first, and
	// load the old versions of the same files.
	_ = systemctl(context.WithoutCancel(ctx), "reload")
	return state, err
}

// rollBack returns to the old files, and adds the outcome to cause.
func rollBack(files *transaction, cause error) error {
	if err := files.rollBack(); err != nil {
		return fmt.Errorf("%w\nThe node has either all of the update or none of it, so repeat the command: %w",
			cause, err)
	}
	return fmt.Errorf("the node keeps its previous users, CA and settings, because %w", cause)
}

// print tells the operator what the update has changed, and what it has left alone.
func (u *nodeUpdate) print(node string, revision int64, out reporter) {
	changed := slices.Sorted(maps.Keys(u.files))
	changed = slices.DeleteFunc(changed, func(name string) bool { return name == revisionFile })
	if len(changed) == 0 {
		out.printLine("%s needed no change for the bundle %s. "+
			"If you have edited the setup directory since, run qserver init there first.",
			node, describeRevision(revision))
	} else {
		out.printLine("Updated %s to the bundle %s: %s.", node, describeRevision(revision), strings.Join(changed, ", "))
	}

	for _, line := range slices.Concat(u.users, u.config.differences) {
		out.printLine("  %s", line)
	}
	for _, warning := range u.warnings {
		out.warn("%s", warning)
	}
}

// reportService prints whether the server uses the installed files, or needs a restart. settingsChanged is true if this
// run has changed settings that need one.
func reportService(target *machine, state serviceState, settingsChanged bool, out reporter) error {
	info, err := os.Stat(target.configPath(configFile))
	if err != nil {
		return fmt.Errorf("the update is installed, but repeat the command to see whether it needs a restart: %w", err)
	}
	changedAt := info.ModTime() // see markRestart

	switch {
	case state.phase == serviceUnmanaged:
		out.printLine("No systemd service runs it. If the server is running, send it SIGHUP. "+
			"Restart it if it started before %s, when its settings last changed.", formatTime(changedAt))
	case state.phase == serviceStopped:
		out.printLine("The service is not running. It will use the update when you start it: systemctl start qserver")
	case state.phase == serviceStarting:
		return cli.WithCode(cli.ExitNotDone, errors.New("the update is installed, but the service is still starting, "+
			"and may have read the previous files: repeat the command once it runs"))
	case settingsChanged || changedAt.After(state.started):
		out.printLine("The service has reloaded its users and CA, but needs a restart for its settings. " +
			"Restart it, one node at a time: systemctl restart qserver")
	default:
		out.printLine("The service has reloaded its users and CA, and needs no restart.")
	}
	return nil
}
