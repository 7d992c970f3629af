package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"qserver/cmd/qserver/cli"
)

// updateOptions are the flags -dry-run and -json.
type updateOptions struct{ dryRun, asJSON bool }

// update implements qserver init -node -update. It gives an installed node the bundle's users, CA and settings, and
// reloads it. It keeps no record of what remains to be done: each run reloads, and looks whether a restart is due.
func update(
	ctx context.Context, setupBundle *bundle, node string, target *machine, options updateOptions, out reporter,
) error {
	stdout := out.stdout
	if options.asJSON {
		out.stdout = io.Discard
	}

	existing, err := compareInstalled(setupBundle, target)
	if err != nil {
		return err
	}

	change, err := planUpdate(setupBundle, node, existing, target)
	if err != nil {
		return cli.WithCode(cli.ExitConfig, fmt.Errorf("nothing was changed, because %w", err))
	}

	// A dry run stages the files too, so that it meets the same refusals.
	files := &transaction{dir: target.configPath("")}
	if err := change.stage(ctx, files, target, out); err != nil {
		return errors.Join(fmt.Errorf("nothing was changed, because %w", err), files.finish())
	}

	var report updateReport
	if options.dryRun {
		report, err = change.discard(ctx, files, target)
	} else {
		report, err = change.apply(ctx, files, target, out)
	}
	if err != nil {
		return err
	}

	report.printChanges(out)
	for _, warning := range change.warnings {
		out.warn("%s", warning)
	}

	switch {
	case report.Service == serviceStarting && options.dryRun:
		return cli.WithCode(cli.ExitNotDone, errors.New("the service is still starting: repeat the command once it runs"))
	case report.Service == serviceStarting:
		return cli.WithCode(cli.ExitNotDone, errors.New("the update is installed, but the service is still starting, "+
			"and may have read the previous files: repeat the command once it runs"))
	case options.asJSON:
		return json.NewEncoder(stdout).Encode(report)
	}
	report.printService(out)
	return nil
}

// apply installs the staged files, and reloads the service.
func (u *nodeUpdate) apply(
	ctx context.Context, files *transaction, target *machine, out reporter,
) (report updateReport, err error) {
	state, err := commitAndReload(ctx, files, target, out)
	if err != nil {
		return report, errors.Join(err, files.finish())
	}
	if err := files.finish(); err != nil {
		return report, fmt.Errorf("the update is installed, but repeat the command to clean up: %w", err)
	}

	report, err = u.report(target, state)
	if err != nil {
		err = fmt.Errorf("the update is installed, but repeat the command to see whether it needs a restart: %w", err)
	}
	return report, err
}

// discard removes the staged files, and predicts the result of apply.
func (u *nodeUpdate) discard(ctx context.Context, files *transaction, target *machine) (updateReport, error) {
	if err := files.finish(); err != nil {
		return updateReport{}, err
	}

	state, err := target.serviceState(ctx)
	if err != nil {
		return updateReport{}, err
	}

	report, err := u.report(target, state)
	report.DryRun = true
	return report, err
}

// stage adds the changed files to the transaction, and checks that the server could start with them.
func (u *nodeUpdate) stage(ctx context.Context, files *transaction, target *machine, out reporter) error {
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
		return target.checkConfig(ctx, target.configPath(configFile), out, flags...)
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
	return target.checkConfig(ctx, candidate, out, flags...)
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
