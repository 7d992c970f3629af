package setup

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"qserver/cmd/qserver/config"
)

// The shared settings are the server flags that all nodes have in common. The operator writes them into settingsFile,
// and the bundle carries them. On a node, each is a marked line at the end of the configuration file:
//
//	sync: always # from settings.yaml; qserver init replaces this line
//
// The server needs to know nothing of this, and an update can replace these lines without touching the operator's.
const (
	settingsFile = "settings.yaml"
	sharedMark   = " # from " + settingsFile
	sharedNote   = sharedMark + "; qserver init replaces this line"
)

//go:embed settings.yaml
var settingsExamples string

var (
	// initKeys are the keys that renderConfiguration writes.
	initKeys = []string{
		"data", "listen", "admin", "auth-file", "admin-hosts", "tls-issuer-cert", "tls-issuer-key", "tls-ports",
		"cluster", "cluster-listen", "cluster-secret-file",
	}

	// nodeKeys give a server its identity or its role.
	nodeKeys = []string{"sid", "mhost", "mport", "tls-cert", "tls-key"}
)

// parseSettings checks shared settings as a node of the plan would. text is the content of the file at path. The
// result has one line for each setting, in the order of the keys, so that comments and layout do not change a bundle.
func parseSettings(path string, text []byte, setupPlan plan) ([]string, error) {
	base := renderConfiguration(setupPlan, setupPlan.Hosts[0], dataDir)
	entries, err := config.ParseAddition(path, text, []byte(base), checkSharedKey)
	if err != nil {
		return nil, err
	}

	var lines []string
	for _, entry := range entries {
		lines = append(lines, entry.Line)
	}
	slices.Sort(lines)
	return lines, nil
}

// checkSharedKey refuses a key that cannot be a shared setting.
func checkSharedKey(key string) error {
	switch {
	case slices.Contains(initKeys, key):
		return fmt.Errorf("qserver init sets %s itself: see its options, or edit the node's %s", key, configFile)
	case slices.Contains(nodeKeys, key):
		return fmt.Errorf("%s belongs to one node: set it in that node's %s", key, configFile)
	}
	return nil
}

// unsharedSettings returns the settings of a valid configuration file that could be shared, but whose keys are not
// among the shared ones. Each is a line for the settingsFile.
func unsharedSettings(text string, shared []string) (lines []string) {
	entries, _ := config.ParseEntries(configFile, []byte(text))
	for _, entry := range entries {
		isShared := slices.ContainsFunc(shared, func(setting string) bool { return keyOf(setting) == entry.Key })
		if !isShared && entry.Value != "" && checkSharedKey(entry.Key) == nil {
			lines = append(lines, entry.Line)
		}
	}
	return lines
}

// joinLines returns the lines as text, each with its line end.
func joinLines(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return strings.Join(lines, "\n") + "\n"
}

// withSharedSettings appends the settings to the text of a configuration file that has no shared settings.
func withSharedSettings(text string, settings []string) string {
	if len(settings) > 0 && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}

	for _, setting := range settings {
		text += setting + sharedNote + "\n"
	}
	return text
}

// cutSharedSettings separates the shared settings from the rest of a configuration file.
func cutSharedSettings(text string) (rest string, settings []string) {
	for line := range strings.Lines(text) {
		setting, _, isShared := strings.Cut(line, sharedMark)
		if isShared {
			settings = append(settings, setting)
		} else {
			rest += line
		}
	}
	return rest, settings
}

// flagValues maps the keys of a configuration file to their values.
type flagValues map[string]string

// parseValues reads text, the content of the configuration file at path.
func parseValues(path, text string) (flagValues, error) {
	entries, err := config.ParseEntries(path, []byte(text))

	values := make(flagValues)
	for _, entry := range entries {
		values[entry.Key] = entry.Value
	}
	return values, err
}

// has reports whether the file has the key of a line such as "sync: always".
func (v flagValues) has(setting string) bool {
	_, exists := v[keyOf(setting)]
	return exists
}

func keyOf(setting string) string {
	key, _, _ := strings.Cut(setting, ":")
	return key
}
