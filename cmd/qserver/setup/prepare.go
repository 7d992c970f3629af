package setup

import (
	"context"
	"time"
)

// prepare implements qserver init without -node. It creates or updates the setup directory, including the bundle that
// the operator then installs on each node, and prints the next steps.
func prepare(ctx context.Context, dir directory, change planChange, out reporter) error {
	// Apply the command line to the hosts and options of the previous run, if there was one.
	saved, err := dir.savedBundle()
	if err != nil {
		return err
	}
	next, err := saved.Plan.withChange(change)
	if err != nil {
		return err
	}

	created, err := dir.create()
	if err != nil {
		return err
	}
	if next.Kubernetes != "" {
		return prepareKubernetes(ctx, dir, saved, next, created, out)
	}

	newBundle, err := updateDirectory(ctx, dir, saved, next, out)
	if err != nil {
		return err
	}

	// Add the hosts to the user's server list, so that the printed commands can use -server.
	server := saveServers(dir, saved.Plan, next, out)

	warnOfRisks(next, out)
	if created {
		printFirstSteps(dir, next, server, out)
	} else {
		printLaterSteps(dir, saved, newBundle, out)
	}
	return nil
}

// updateDirectory updates the setup directory for a new plan, which holds the user's choices, such as the hosts. It
// saves and returns the new bundle: the plan together with the files that each node needs.
func updateDirectory(ctx context.Context, dir directory, previous *bundle, next plan, out reporter) (*bundle, error) {
	if err := recreateCAIfRemoved(dir, out); err != nil {
		return nil, err
	}

	newBundle, err := dir.buildBundle(next, previous.Settings, out)
	if err != nil {
		return nil, err
	}
	newBundle.setRevision(previous, time.Now())

	if next.Kubernetes == "" { // the chart has the settings, because only it can restart the pods
		if err := dir.addSettingsFile(newBundle.Settings, out); err != nil {
			return nil, err
		}
	}
	dir.protectSecrets(out)
	if err := dir.checkPasswords(ctx, out); err != nil {
		return nil, err
	}

	if err := dir.updateAppEnvironment(previous.Plan, next, out); err != nil {
		return nil, err
	}
	if err := dir.saveBundle(newBundle); err != nil {
		return nil, err
	}
	return newBundle, nil
}

// warnOfRisks warns of choices that weaken availability or security.
func warnOfRisks(setupPlan plan, out reporter) {
	if len(setupPlan.Hosts) == 2 {
		out.warn("a cluster of two nodes stops if either fails; use three")
	}
	if setupPlan.PlainMemcached {
		out.warn("with -plain-memcached, jobs and the application's password cross the network unencrypted")
	}
}

// recreateCAIfRemoved creates a new CA if the operator has asked for one, by removing the CA's two files.
func recreateCAIfRemoved(dir directory, out reporter) error {
	caRemoved := dir.lacks(caFile) && dir.lacks(caKeyFile)
	if !caRemoved {
		return nil
	}
	if dir.lacks(secretFile) || dir.lacks(bundleFile) {
		return nil // more than the CA is missing
	}

	if err := dir.createCA(); err != nil {
		return err
	}
	out.warn("created a new CA, which the nodes and clients do not know yet")
	return nil
}
