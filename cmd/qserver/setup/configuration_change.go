package setup

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"time"
)

// configurationChange is how a new configuration file differs from the installed one.
type configurationChange struct {
	differences  []string // for the operator, such as "sync: always (was the default)"
	needsRestart bool
	previousTime time.Time // when the installed file was modified; zero if there is none
}

// changeTo compares the installed configuration with text. A file that cannot be parsed counts as empty.
func (c installedConfiguration) changeTo(text string) configurationChange {
	before, _ := parseValues(configFile, c.text)
	after, _ := parseValues(configFile, text)

	all := maps.Clone(before)
	maps.Copy(all, after)

	change := configurationChange{previousTime: c.modified}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if before[key] == after[key] {
			continue
		}
		difference := fmt.Sprintf("%s: %s (was %s)", key, orDefault(after[key]), orDefault(before[key]))
		change.differences = append(change.differences, difference)

		// A running cluster keeps its own list of members, so a new list alone needs no restart.
		if key != "cluster" {
			change.needsRestart = true
		}
	}
	return change
}

func orDefault(value string) string {
	if value == "" {
		return "the default"
	}
	return value
}

// markRestart sets the modification time of the new file at path. A change that needs no restart keeps the previous
// time. A server therefore needs a restart exactly if it is older than its configuration file, whoever has changed that
// file, and however often an update is repeated.
func (c configurationChange) markRestart(path string) error {
	if c.needsRestart {
		return nil
	}

	var sameAccessTime time.Time
	return os.Chtimes(path, sameAccessTime, c.previousTime)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }
