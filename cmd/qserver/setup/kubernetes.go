package setup

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/shell"
	"qserver/internal/textfile"
)

// secretsFile has the Kubernetes Secrets that the Helm chart reads. The chart generates none, so that rendering it
// twice gives the same result.
const secretsFile = "secrets.yaml"

// release names an installation of the Helm chart, as NAMESPACE/NAME.
type release string

// releasePattern limits the name to 40 characters, which leaves room for the suffixes of the chart's objects.
var releasePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?/[a-z]([a-z0-9-]{0,38}[a-z0-9])?$`)

func (r release) split() (namespace, name string) {
	namespace, name, _ = strings.Cut(string(r), "/")
	return namespace, name
}

// onKubernetes is withChange for a release. Its only host is the headless Service, which resolves to every pod.
func (p plan) onKubernetes(change planChange) (plan, error) {
	switch {
	case len(change.hosts) > 0 || change.loadBalancer != nil:
		return p, cli.UsageError("on Kubernetes, set the chart's values nodes and extraHosts instead of naming hosts")
	case change.kubernetes == "" || change.kubernetes == p.Kubernetes:
	case len(p.Hosts) > 0:
		return p, cli.UsageError("the setup directory is for %s: choose another -dir", p)
	case !releasePattern.MatchString(string(change.kubernetes)):
		return p, cli.UsageError("-kubernetes needs NAMESPACE/NAME, such as shop/qserver, in lower-case letters, " +
			"digits and hyphens; NAME begins with a letter, and has at most 40 characters")
	default:
		namespace, name := change.kubernetes.split()
		p.Kubernetes, p.Hosts = change.kubernetes, []string{name + "-nodes." + namespace + ".svc"}
	}
	return change.applyTo(p)
}

// prepareKubernetes is the rest of prepare for a release. created is set if the setup directory is new.
func prepareKubernetes(
	ctx context.Context, dir directory, previous *bundle, setupPlan plan, created bool, out reporter,
) error {
	// Fail before the bundle changes, or the next run would omit the steps that the change needs.
	if _, err := dir.appVariables(); err != nil {
		return err
	}

	next, err := updateDirectory(ctx, dir, previous, setupPlan, out)
	if err != nil {
		return err
	}
	if err := dir.writeSecrets(next, out); err != nil {
		return err
	}

	r := setupPlan.Kubernetes
	if err := saveEntry(dir, string(r), []string{"localhost"}); err != nil { // for kubectl port-forward
		out.warn("%s was not added to your server list: %v", r, err)
	}
	if len(next.Settings) > 0 {
		out.warn("the pods do not read %s: move its lines to the chart's value settings", dir.path(settingsFile))
	}
	warnOfRisks(setupPlan, out)

	out.printLine("Wrote %s for %s. Keep %s private, and keep a copy.", dir.path(secretsFile), setupPlan, dir)
	if created {
		r.printFirstSteps(dir, out)
	} else {
		r.printLaterSteps(dir, previous, next, out)
	}
	return nil
}

// writeSecrets writes secretsFile. Each Secret has only what its readers need.
func (d directory) writeSecrets(b *bundle, out reporter) error {
	app, err := d.appVariables()
	if err != nil {
		return err
	}
	token, hasToken, err := readIfExists(d.path(prometheusTokenFile))
	if err != nil {
		return err
	}

	nodes := map[string][]byte{"tls-ports": []byte(b.Plan.tlsPorts())}
	for _, name := range nodeFiles {
		nodes[name] = b.Files[name]
	}
	nodes[usersFile] = b.history().Stamp(textfile.DecodeLines(b.Files[usersFile]))

	r := b.Plan.Kubernetes
	text := r.secret("nodes", nodes) + r.secret("ca", map[string][]byte{caFile: textfile.DecodeLines(b.Files[caFile])})

	// A recreated directory may lack these two. The Secrets that were applied earlier then stay as they are.
	if len(app) > 0 {
		text += r.secret("app", app)
	} else {
		out.warn("%s has no Secret for applications, because %s is missing or empty", secretsFile, appEnvironmentFile)
	}
	if hasToken {
		text += r.secret("prometheus", map[string][]byte{"token": textfile.FirstLine(textfile.DecodeLines(token))})
	} else {
		out.warn("%s has no Secret for Prometheus, because %s is missing", secretsFile, prometheusTokenFile)
	}

	return d.write(secretsFile, []byte(text))
}

// secret returns a YAML document for the Secret NAME-suffix. Its label lets the operator apply it alone.
func (r release) secret(suffix string, data map[string][]byte) string {
	namespace, name := r.split()
	var text strings.Builder
	fmt.Fprintf(&text, "---\napiVersion: v1\nkind: Secret\n"+
		"metadata: {namespace: %q, name: %q, labels: {qserver/secret: %s}}\ndata:\n", namespace, name+"-"+suffix, suffix)
	for _, key := range slices.Sorted(maps.Keys(data)) {
		fmt.Fprintf(&text, "  %q: %q\n", key, base64.StdEncoding.EncodeToString(data[key]))
	}
	return text.String()
}

// printApply prints the command that applies secretsFile. Without --server-side, kubectl would copy the secrets into an
// annotation.
func printApply(dir directory, out reporter) {
	out.printLine("  kubectl apply --server-side -f %s", shell.Quote(dir.path(secretsFile)))
}

// printFirstSteps tells the operator how to install the release.
func (r release) printFirstSteps(dir directory, out reporter) {
	namespace, name := r.split()
	out.printLine("\nCreate the namespace if it is missing, and install the release. CHART is the chart's archive among")
	out.printLine("the release files, or packaging/helm in the source. IMAGE is your copy of the qserver image.\n")
	printApply(dir, out)
	out.printLine("  helm install %s CHART -n %s --set image=IMAGE --wait", name, namespace)
	out.printLine("  kubectl exec -i -n %s %s-0 -- qserver apply -yes - < %s",
		namespace, name, shell.Quote(dir.path(queuesFile)))

	out.printLine("\nApplications  the Secret %[1]s-app as variables, with %[1]s-ca mounted at %[2]s", name, configDir)
	out.printLine("Your access   kubectl port-forward -n %s svc/%s %s", namespace, name, httpPort)
	out.printLine("  Dashboard   %s, as %s with %s", httpURL("localhost"), operatorUser, dir.path(operatorPasswordFile))
	out.printLine("  Commands    qserver status -server %s", r)
	out.printLine("Backups and monitoring: docs/kubernetes.md")
}

// printLaterSteps tells the operator how to update the release from the previous bundle. It leaves out qserver apply,
// which would remove the settings that the cluster has gained since.
func (r release) printLaterSteps(dir directory, previous, next *bundle, out reporter) {
	namespace, name := r.split()
	hadBundle := previous.Files != nil
	changed := func(file string) bool { return hadBundle && !sameContent(file, previous.Files[file], next.Files[file]) }

	if changed(caKeyFile) {
		out.printLine("\nThe CA has changed. Apply the Secrets only once all clients trust it: docs/init.md#on-kubernetes")
	}
	out.printLine("\nApply the Secrets. The pods load new users and certificates within a minute or two:\n")
	printApply(dir, out)

	switch {
	case changed(secretFile):
		out.printLine("\nThe secret has changed, so then restart all pods at once, which interrupts the applications:\n")
		out.printLine("  kubectl delete pod -n %s -l app.kubernetes.io/name=qserver,app.kubernetes.io/instance=%s",
			namespace, name)
	case hadBundle && previous.Plan.PlainMemcached != next.Plan.PlainMemcached:
		out.printLine("\nThen restart the pods, and the applications, which cannot use a restarted pod until then:\n")
		out.printLine("  kubectl rollout restart -n %s statefulset/%s", namespace, name)
	}

	out.printLine("\nRestart the applications if %s has changed. A new release continues with docs/kubernetes.md.",
		appEnvironmentFile)
}
