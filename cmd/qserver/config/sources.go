package config

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// fileFlag names the configuration file.
const fileFlag = "config"

const (
	defaultSource = "default"
	flagSource    = "flag"
)

// setting is the text of a flag's effective value, and where it came from.
type setting struct{ text, source string }

// loader fills a Config from its sources. Each source overrides those read before it.
type loader struct {
	config   *Config
	specs    []Spec
	settings map[string]setting
	pasted   map[string]string // by flag: the source of a value that its file marks as the default, as Describe does
}

// newLoader returns a loader in which every flag has its default value.
func newLoader() (*loader, error) {
	loaded := &loader{config: new(Config), settings: make(map[string]setting), pasted: make(map[string]string)}
	loaded.specs = loaded.config.specs()

	for _, spec := range loaded.specs {
		loaded.settings[spec.Name] = setting{source: defaultSource}
		if spec.Default == "" {
			continue
		}
		if err := loaded.set(spec, spec.Default, defaultSource); err != nil {
			return nil, fmt.Errorf("default of -%s: %w", spec.Name, err)
		}
	}
	return loaded, nil
}

// set parses and stores a flag's value, and remembers where it came from.
func (l *loader) set(spec Spec, text, source string) error {
	l.settings[spec.Name] = setting{text: text, source: source}
	return spec.set(text)
}

// isExplicit reports whether the flag's value comes from any source other than its default.
func (l *loader) isExplicit(name string) bool { return l.settings[name].source != defaultSource }

// isChosen is isExplicit, except for a default in the saved output of Describe, which must not change what a server does.
func (l *loader) isChosen(name string) bool {
	return l.isExplicit(name) && l.pasted[name] != l.settings[name].source
}

// load reads the defaults, the configuration file, the environment and the command line.
func load(containerMemory int64, args, environ []string) (*loader, error) {
	loaded, err := loadWithFile("", args, environ) // a first pass finds -config in the environment or the arguments
	if err != nil {
		return nil, err
	}

	needsFile := loaded.config.File != "" && !loaded.config.Version
	if needsFile {
		loaded, err = loadWithFile(loaded.config.File, args, environ)
		if err != nil {
			return nil, err
		}
	}

	loaded.config.clusterTimeoutIsSet = loaded.isChosen("cluster-timeout")
	loaded.config.ContainerMemory = containerMemory
	if containerMemory > 0 {
		loaded.fitMemory()
	}
	return loaded, nil
}

// loadWithFile applies the defaults, file (unless it is ""), the environment and the command line, in that order.
func loadWithFile(file string, args, environ []string) (*loader, error) {
	loaded, err := newLoader()
	if err != nil {
		return nil, err
	}

	if file != "" {
		if err := loaded.readFile(file); err != nil {
			return loaded, err
		}
	}
	if err := loaded.readEnvironment(environ); err != nil {
		return loaded, err
	}
	return loaded, loaded.readArgs(args)
}

// readArgs applies the command line, which may mix qserver's flags with those of Kyoto Tycoon's ktserver.
func (l *loader) readArgs(args []string) error {
	flags := flag.NewFlagSet("qserver", flag.ContinueOnError)
	flags.BoolVar(&l.config.Version, "version", false, "")
	for _, spec := range l.specs {
		set := func(text string) error { return l.setFromArg(spec, text) }
		if spec.Unit == "" { // the flag takes no value
			flags.BoolFunc(spec.Name, "", set)
		} else {
			flags.Func(spec.Name, "", set)
		}
	}
	tycoonOptions := newTycoon(l.config, flags)

	operands, err := ParseArgs(flags, args)
	if err != nil {
		return err
	}
	return tycoonOptions.finish(operands)
}

// setFromArg sets a flag from the command line. Repeating a flag usually replaces its value, but a flag that
// accumulates adds to its list.
func (l *loader) setFromArg(spec Spec, text string) error {
	earlier := l.settings[spec.Name]
	repeated := earlier.source == flagSource
	if repeated && spec.accumulates() {
		text = earlier.text + "," + text
	}
	return l.set(spec, text, flagSource)
}

// ParseHTTPPort reads from a configuration file and the environment only what a client needs to reach the server:
// Admin, AdminCA, TLSCert, TLSIssuerCert and TLSPorts. Errors in other settings do not concern it.
func ParseHTTPPort(file string, environ []string) (*Config, error) {
	loaded, err := newLoader()
	if err != nil {
		return nil, err
	}

	needed := []string{"admin", "admin-ca", "tls-cert", "tls-issuer-cert", "tls-ports"}
	loaded.specs = slices.DeleteFunc(loaded.specs, func(spec Spec) bool { return !slices.Contains(needed, spec.Name) })

	if err := loaded.readFile(file, needed...); err != nil {
		return nil, err
	}
	return loaded.config, loaded.readEnvironment(environ)
}

// Describe loads the configuration as ParseWithin does, and writes the effective values to w as a configuration file,
// each with its source in a comment.
func Describe(w io.Writer, containerMemory int64, args, environ []string) (*Config, error) {
	loaded, err := load(containerMemory, args, environ)
	if err != nil {
		return nil, err
	}

	if loaded.config.TycoonExptime { // set if the command line has any of ktserver's options
		return nil, errors.New("a configuration file cannot express Kyoto Tycoon's options; use the flags of qserver -help")
	}
	if err := loaded.check(); err != nil {
		return nil, err
	}

	text, err := loaded.formatYAML()
	if err != nil {
		return nil, err
	}

	_, err = io.WriteString(w, text)
	return loaded.config, err
}

// formatYAML returns the effective values as a configuration file, each with its source in a comment.
func (l *loader) formatYAML() (string, error) {
	var out strings.Builder
	group := ""
	for _, spec := range l.specs {
		if spec.Name == fileFlag {
			continue
		}

		if spec.Group != group {
			group = spec.Group
			fmt.Fprintf(&out, "\n# %s\n", group)
		}

		effective := l.settings[spec.Name]
		value, err := yamlValue(spec, effective.text)
		if err != nil {
			return "", err
		}
		source := strings.ReplaceAll(effective.source, "\n", " ") // a line break would end the comment
		fmt.Fprintf(&out, "%-43s # %s\n", spec.Name+": "+value, source)
	}

	// Omit the blank line before the first heading.
	return out.String()[1:], nil
}

// yamlValue converts a flag's command-line text to one line of YAML for a configuration file. For example, the list
// "a,b" becomes [a, b]. A path becomes absolute, so that it means the same wherever the file is saved.
func yamlValue(spec Spec, text string) (value string, err error) {
	if spec.isPath(text) {
		text, err = filepath.Abs(text)
		if err != nil {
			return "", err
		}
	}
	return encodeYAML(spec, text)
}

// encodeYAML converts a flag's command-line text to one line of YAML, and leaves a path as it is.
func encodeYAML(spec Spec, text string) (string, error) {
	if text == "" {
		return "", nil
	}

	node := yamlScalar(text)
	if spec.isList() {
		node = &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle}
		for item := range strings.SplitSeq(text, ",") {
			node.Content = append(node.Content, yamlScalar(item))
		}
	}

	encoded, err := yaml.Marshal(node)
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(string(encoded)), nil
}

// yamlScalar returns a YAML node that holds text on a single line.
func yamlScalar(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Value: text}

	// Without quotes, text such as "null" would be read as no value, and a line break would span lines.
	if node.ShortTag() == "!!null" || strings.Contains(text, "\n") {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
