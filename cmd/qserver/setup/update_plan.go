package setup

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"qserver/internal/textfile"
)

// nodeUpdate is what an update will do on a node.
type nodeUpdate struct {
	node     string
	revision int64 // of the bundle

	files    map[string][]byte // the new content of the files that change
	config   configurationChange
	users    []string // how the users change, such as "user ann: removed"
	unshared []string // the node's own settings that could be in the bundle, but are not
	warnings []string // about the node's own settings that stand in the bundle's way
}

// fileFlags are the flags that name the files which an update replaces.
var fileFlags = map[string]string{usersFile: "auth-file", caFile: "tls-issuer-cert", caKeyFile: "tls-issuer-key"}

// planUpdate works out how to bring an installed node to the bundle, or why that is refused. It does no I/O.
func planUpdate(setupBundle *bundle, node string, existing installedFiles, target *machine) (*nodeUpdate, error) {
	if err := existing.checkUpdate(setupBundle, node, target); err != nil {
		return nil, err
	}

	change := &nodeUpdate{node: node, revision: setupBundle.Plan.Revision, files: make(map[string][]byte)}
	own, err := change.planConfiguration(setupBundle, node, existing.config, target)
	if err != nil {
		return nil, err
	}
	if err := change.planCredentials(setupBundle, own, existing, target); err != nil {
		return nil, err
	}

	if existing.lacksRevision(setupBundle) {
		change.files[revisionFile] = formatRevision(setupBundle.Plan.Revision)
	}
	return change, nil
}

// checkUpdate refuses a bundle that is for another cluster or node, or is outdated.
func (f installedFiles) checkUpdate(setupBundle *bundle, node string, target *machine) error {
	// Only the secret proves that the bundle is this cluster's, so an update never adds or replaces it.
	if err := f.checkSameCluster(setupBundle.Plan, target); err != nil {
		return err
	}
	if f.isFirstInstallation() || f.config.text == "" || f.config.isSample() {
		return fmt.Errorf("%s has no complete installation to update: repeat the command without -update",
			target.configPath(""))
	}

	if err := setupBundle.checkFollows(f.revision); err != nil {
		return err
	}

	// A node may take a name that is new to it, if its old one has left the plan. It must never take another member's.
	if f.config.node == "" || f.config.node == node {
		return nil
	}
	values, err := parseValues(target.configPath(configFile), f.config.text)
	if err != nil {
		return err
	}
	address := clusterAddress(node)
	members := strings.Split(values["cluster"], ",")
	isOtherMember := slices.Contains(members, address) && values["cluster-listen"] != address
	if setupBundle.Plan.hasHost(f.config.node) || isOtherMember {
		return fmt.Errorf("this machine is set up as %s, not %s; to change that, see docs/init.md#rename-the-hosts",
			f.config.node, node)
	}
	return nil
}

// planConfiguration plans the new configuration file, and returns its values without the shared settings. An edited
// file keeps all the operator's lines, which take precedence.
func (u *nodeUpdate) planConfiguration(
	setupBundle *bundle, node string, installed installedConfiguration, target *machine,
) (own flagValues, err error) {
	path := target.configPath(configFile)
	generated := renderConfiguration(setupBundle.Plan, node, target.dataPath())

	ownText := generated
	if installed.edited {
		ownText = installed.ownTextFor(node)
	}
	own, err = parseValues(path, ownText)
	if err != nil {
		return nil, err
	}

	var shared []string
	for _, setting := range setupBundle.Settings {
		if !own.has(setting) {
			shared = append(shared, setting)
			continue
		}
		key := keyOf(setting)
		u.warn("%s has its own %q, which overrides %q in %s; "+
			"to share the setting, delete that line and repeat the command",
			path, key+": "+own[key], setting, settingsFile)
	}

	u.unshared = unsharedSettings(ownText, setupBundle.Settings)
	if len(u.unshared) > 0 {
		u.warn("%s has settings that the bundle lacks, so a replaced or rebuilt node would lack them too; "+
			"unless they are only for this node, move these lines to %s in the setup directory, and run qserver init:\n  %s",
			path, settingsFile, strings.Join(u.unshared, "\n  "))
	}

	if lacking := lackingHostSettings(own, generated); len(lacking) > 0 {
		u.warn("%s was edited, so it keeps its own hosts and options; to use the bundle's, put in these lines:\n  %s",
			path, strings.Join(lacking, "\n  "))
	}

	text := withSharedSettings(ownText, shared)
	if _, err := parseValues(path, text); err != nil {
		return nil, fmt.Errorf("the shared settings cannot be appended to %s: write it as unindented "+
			`"key: value" lines without a final "...", and repeat the command`, path)
	}
	if !installed.isEquivalent(text) {
		u.files[configFile] = []byte(text)
		u.config = installed.changeTo(text)
	}
	return own, nil
}

// lackingHostSettings returns the lines of a generated configuration that follow from the plan's hosts and options, and
// that the node's own values do not satisfy. A node may have further names in admin-hosts.
func lackingHostSettings(own flagValues, generated string) (lacking []string) {
	planKeys := []string{"admin-hosts", "tls-ports", "cluster", "cluster-listen", "cluster-secret-file"}
	wanted, _ := parseValues(configFile, generated) // it is always valid

	for line := range strings.SplitSeq(generated, "\n") {
		key := keyOf(line)
		if !slices.Contains(planKeys, key) {
			continue
		}

		ownItems := strings.Split(own[key], ",")
		isMissing := func(item string) bool { return !slices.Contains(ownItems, item) }
		if slices.ContainsFunc(strings.Split(wanted[key], ","), isMissing) {
			lacking = append(lacking, line)
		}
	}
	return lacking
}

// planCredentials plans the replacement of the users and the CA. own holds the node's settings, which may name other
// files instead.
func (u *nodeUpdate) planCredentials(
	setupBundle *bundle, own flagValues, existing installedFiles, target *machine,
) error {
	inUse := func(name string) bool {
		path := filepath.Clean(own[fileFlags[name]])
		return path == name || path == target.configPath(name)
	}

	if !inUse(usersFile) {
		return fmt.Errorf("%s lacks \"auth-file: %s\", so the bundle's users would have no effect: correct that, "+
			"restart the server, and repeat the command", target.configPath(configFile), usersFile)
	}
	usesCA := inUse(caFile) && inUse(caKeyFile)

	for _, name := range slices.Concat(existing.missing, existing.different) {
		switch {
		case name == usersFile || usesCA:
			u.files[name] = setupBundle.Files[name]
		case name == caFile: // the operator may have put another CA there
			u.warn("kept %s, because this node has its own certificate or issuer", target.configPath(name))
		}
	}

	u.users = describeUserChanges(existing.users, setupBundle.Files[usersFile])
	return nil
}

// describeUserChanges compares two versions of the usersFile. It shows the operator that a revocation has arrived, or
// that the update has discarded a user who was added only on the node.
func describeUserChanges(before, after []byte) (changes []string) {
	parse := func(content []byte) map[string]string {
		users := make(map[string]string)
		for line := range strings.Lines(string(textfile.DecodeLines(content))) {
			name, account, isUser := strings.Cut(strings.TrimSpace(line), ":")
			if isUser && !strings.HasPrefix(name, "#") {
				users[name] = account
			}
		}
		return users
	}
	oldUsers, newUsers := parse(before), parse(after)

	for name, account := range newUsers {
		switch oldAccount, existed := oldUsers[name]; {
		case !existed:
			changes = append(changes, "user "+name+": added")
		case oldAccount != account:
			changes = append(changes, "user "+name+": changed")
		}
	}
	for name := range oldUsers {
		if _, stays := newUsers[name]; !stays {
			changes = append(changes, "user "+name+": removed")
		}
	}

	slices.Sort(changes)
	return changes
}

func (u *nodeUpdate) warn(format string, args ...any) {
	u.warnings = append(u.warnings, fmt.Sprintf(format, args...))
}
