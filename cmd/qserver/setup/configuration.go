package setup

import (
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"qserver/internal/textfile"
)

const (
	configFile    = "qserver.yaml"
	candidateFile = configFile + ".init" // a new configuration, until qserver config has accepted it
)

// stampFormat is the first line of a configuration that init has written. The checksum covers the other lines,
// except for the shared settings.
const stampFormat = "# qserver init: node %s revision %d checksum %s\n"

// sampleChecksums identify the configuration files that the system packages have shipped.
var sampleChecksums = []string{"1b735b7cf7bb1cd9", "9fc0b580905f4f3c", "2370228e72658ff1"}

// renderConfiguration returns the configuration file for the host named node, whose data directory is data. Its first
// line has a checksum of the rest, by which a later qserver init recognizes edits.
func renderConfiguration(setupPlan plan, node, data string) string {
	lines := []string{
		"# You may edit this file, but qserver init then updates only the shared settings in it.",
		"# The keys are the server's flags: see man qserver.",
		"# After a change: sudo -u qserver qserver config && sudo systemctl restart qserver",
		"",
		"data: " + strconv.Quote(data),
		"",
		"# All IPv4 and IPv6 addresses, because the host's own name may resolve to loopback here.",
		"listen: 0.0.0.0:" + memcachedPort,
		"admin: 0.0.0.0:" + httpPort,
		"auth-file: " + usersFile,
		"",
		"# The server issues and renews its own certificate, for its IP addresses and the names in admin-hosts.",
		"admin-hosts: " + yamlList(setupPlan.withLoadBalancer(node)),
		"tls-issuer-cert: " + caFile,
		"tls-issuer-key: " + caKeyFile,
		"tls-ports: " + setupPlan.tlsPorts(),
	}

	if setupPlan.isCluster() {
		var addresses []string
		for _, host := range setupPlan.Hosts {
			addresses = append(addresses, clusterAddress(host))
		}
		lines = append(lines,
			"",
			"cluster: "+yamlList(addresses),
			"cluster-listen: "+strconv.Quote(clusterAddress(node)),
			"cluster-secret-file: "+secretFile,
		)
	}

	body := strings.Join(lines, "\n") + "\n"
	stamp := fmt.Sprintf(stampFormat, node, setupPlan.Revision, checksum(body))
	return stamp + body
}

// yamlList formats hosts as a YAML list, such as ["q1", "q2"].
func yamlList(hosts []string) string { return `["` + strings.Join(hosts, `", "`) + `"]` }

// checksum returns the first 8 bytes of the SHA-256 of text, as 16 hexadecimal digits.
func checksum(text string) string {
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%.8x", sum)
}

// installedConfiguration is the configuration file that init finds on a node.
type installedConfiguration struct {
	text     string
	ownText  string   // text without the shared settings
	shared   []string // the shared settings
	edited   bool     // it is neither missing, nor the package's sample, nor as init wrote it
	node     string   // from the stamp; "" if there is none
	revision int64    // from the stamp
	modified time.Time
}

// readConfiguration reads a node's configuration file, if it exists, and finds out whether it was edited.
func readConfiguration(path string) (config installedConfiguration, err error) {
	content, exists, err := readIfExists(path)
	if err != nil {
		return config, err
	}
	if !exists {
		return config, nil
	}

	config = parseConfiguration(string(textfile.DecodeLines(content)))

	info, err := os.Lstat(path)
	if err != nil {
		return config, err
	}
	config.modified = info.ModTime()
	if info.Mode()&os.ModeSymlink != 0 {
		config.edited = true // a symbolic link means that another tool manages the file
	}
	return config, nil
}

// parseConfiguration finds out whether text was edited. A file from qserver init starts with a stamp that has the
// checksum of the rest. Any other must match a packaged sample.
func parseConfiguration(text string) installedConfiguration {
	config := installedConfiguration{text: text}
	config.ownText, config.shared = cutSharedSettings(text)

	var stampedChecksum string
	if _, err := fmt.Sscanf(text, stampFormat, &config.node, &config.revision, &stampedChecksum); err != nil { // no stamp
		config.edited = !slices.Contains(sampleChecksums, checksum(text))
		return config
	}

	_, body, _ := strings.Cut(config.ownText, "\n")
	config.edited = stampedChecksum != checksum(body)
	return config
}

// isSample reports whether the file is the unedited sample that a system package has installed.
func (c installedConfiguration) isSample() bool {
	writtenByInit := c.node != ""
	return c.text != "" && !writtenByInit && !c.edited
}

// isEquivalent reports whether text is for the same node as this file, and has the same settings. Such a file is not
// rewritten for a new revision, since the server would then ask for a restart.
func (c installedConfiguration) isEquivalent(text string) bool {
	other := parseConfiguration(text)
	return c.node == other.node && slices.Equal(c.shared, other.shared) && len(c.changeTo(text).differences) == 0
}

// ownTextFor returns the file without its shared settings, and with node in its stamp, if it has one.
func (c installedConfiguration) ownTextFor(node string) string {
	if c.node == "" {
		return c.ownText
	}
	return strings.Replace(c.ownText, " node "+c.node+" ", " node "+node+" ", 1)
}

// omitsKey reports whether the file has no value at all for the key of a line such as "tls-ports: both".
func (c installedConfiguration) omitsKey(setting string) bool {
	return !strings.Contains("\n"+c.text, "\n"+keyOf(setting)+":")
}

// missingSettings returns the settings of wanted that this file does not have, one per line.
func (c installedConfiguration) missingSettings(wanted string) (settings []string) {
	present := strings.Split(strings.ReplaceAll(c.text, "\r", ""), "\n")

	for line := range strings.SplitSeq(wanted, "\n") {
		isSetting := line != "" && !strings.HasPrefix(line, "#")
		if isSetting && !slices.Contains(present, line) {
			settings = append(settings, line)
		}
	}
	return settings
}
