package config

import (
	"os"
	"reflect"
	"slices"
)

// origin is what a Config with a file was loaded from, and the result.
type origin struct {
	args, environ []string
	settings      map[string]setting
}

// ChangedFlags reads the configuration file again, and returns the sorted names of the flags that would now get another
// value. Another spelling is no change, and neither is a key that a flag or the environment overrides.
func (c *Config) ChangedFlags() ([]string, error) {
	if c.origin == nil {
		return nil, nil
	}

	info, err := os.Stat(c.File)
	if err != nil || !info.Mode().IsRegular() { // a pipe can be read only once
		return nil, err
	}
	current, err := load(c.ContainerMemory, c.origin.args, c.origin.environ)
	if err != nil {
		return nil, err
	}

	var names []string
	for name, now := range current.settings {
		before := c.origin.settings[name]
		if now.text != before.text && !reflect.DeepEqual(withOnly(name, now.text), withOnly(name, before.text)) {
			names = append(names, name)
		}
	}
	if current.config.clusterTimeoutIsSet != c.clusterTimeoutIsSet {
		names = append(names, "cluster-timeout")
	}

	slices.Sort(names)
	return slices.Compact(names), nil
}

// withOnly returns a Config in which only one flag is set. text is empty, or has been accepted for that flag before.
func withOnly(name, text string) *Config {
	config := new(Config)
	for _, spec := range config.specs() {
		if spec.Name == name && text != "" {
			_ = spec.set(text)
		}
	}
	return config
}
