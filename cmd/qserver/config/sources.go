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
}

func newLoader() (*loader, error) {
	l := &loader{config: new(Config), settings: make(map[string]setting)}
	l.specs = l.config.specs()
	for _, f := range l.specs {
		l.settings[f.Name] = setting{source: defaultSource}
		if f.Default != "" {
			if err := l.set(f, f.Default, defaultSource); err != nil {
				return nil, fmt.Errorf("default of -%s: %w", f.Name, err)
			}
		}
	}
	return l, nil
}

func (l *loader) set(f Spec, text, source string) error {
	l.settings[f.Name] = setting{text, source}
	return f.set(text)
}

// isExplicit reports whether the flag's value comes from any source other than its default.
func (l *loader) isExplicit(name string) bool { return l.settings[name].source != defaultSource }

// load reads the defaults, the configuration file, the environment and the command line.
func load(containerMemory int64, args, environ []string) (*loader, error) {
	l, err := loadWithFile("", args, environ) // a first pass finds -config in the environment or the arguments
	if err == nil && l.config.File != "" && !l.config.Version {
		l, err = loadWithFile(l.config.File, args, environ)
	}
	if err != nil {
		return nil, err
	}
	l.config.ContainerMemory = containerMemory
	if containerMemory > 0 {
		l.fitMemory()
	}
	return l, nil
}

// loadWithFile applies the defaults, file (unless it is ""), the environment and the command line, in that order.
func loadWithFile(file string, args, environ []string) (*loader, error) {
	l, err := newLoader()
	if err == nil && file != "" {
		err = l.readFile(file)
	}
	if err == nil {
		err = l.readEnvironment(environ)
	}
	if err == nil {
		err = l.readArgs(args)
	}
	return l, err
}

// readArgs applies the command line, which may mix qserver's flags with those of Kyoto Tycoon's ktserver.
func (l *loader) readArgs(args []string) error {
	flags := flag.NewFlagSet("qserver", flag.ContinueOnError)
	flags.BoolVar(&l.config.Version, "version", false, "")
	for _, f := range l.specs {
		set := func(text string) error { return l.setFromArg(f, text) }
		if f.Unit == "" { // the flag takes no value
			flags.BoolFunc(f.Name, "", set)
		} else {
			flags.Func(f.Name, "", set)
		}
	}
	tycoonOptions := newTycoon(l.config, flags)

	operands, err := ParseArgs(flags, args)
	if err != nil {
		return err
	}
	return tycoonOptions.finish(operands)
}

// setFromArg sets the flag f from the command line. Repeating a flag usually replaces its value, but a flag that
// accumulates adds to its list.
func (l *loader) setFromArg(f Spec, text string) error {
	earlier := l.settings[f.Name]
	repeated := earlier.source == flagSource
	if repeated && f.accumulates() {
		text = earlier.text + "," + text
	}
	return l.set(f, text, flagSource)
}

// ParseHTTPPort reads from a configuration file and the environment only what a client needs to reach the server:
// Admin, AdminCA, TLSCert, TLSIssuerCert and TLSPorts. Errors in other settings do not concern it.
func ParseHTTPPort(file string, environ []string) (*Config, error) {
	l, err := newLoader()
	if err != nil {
		return nil, err
	}
	needed := []string{"admin", "admin-ca", "tls-cert", "tls-issuer-cert", "tls-ports"}
	l.specs = slices.DeleteFunc(l.specs, func(f Spec) bool { return !slices.Contains(needed, f.Name) })
	if err := l.readFile(file, needed...); err != nil {
		return nil, err
	}
	return l.config, l.readEnvironment(environ)
}

// Describe loads the configuration as ParseWithin does, and writes the effective values to w as a configuration file,
// each with its source in a comment.
func Describe(w io.Writer, containerMemory int64, args, environ []string) (*Config, error) {
	l, err := load(containerMemory, args, environ)
	if err != nil {
		return nil, err
	}
	if l.config.TycoonExptime {
		return nil, errors.New("a configuration file cannot express Kyoto Tycoon's options; use the flags of qserver -help")
	}
	if err := l.check(); err != nil {
		return nil, err
	}

	text, err := l.formatYAML()
	if err != nil {
		return nil, err
	}
	_, err = io.WriteString(w, text)
	return l.config, err
}

// formatYAML returns the effective values as a configuration file, each with its source in a comment.
func (l *loader) formatYAML() (string, error) {
	var b strings.Builder
	group := ""
	for _, f := range l.specs {
		if f.Name == fileFlag {
			continue
		}
		if f.Group != group {
			group = f.Group
			fmt.Fprintf(&b, "\n# %s\n", group)
		}
		s := l.settings[f.Name]
		value, err := yamlValue(f, s.text)
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, "%-43s # %s\n", f.Name+": "+value, strings.ReplaceAll(s.source, "\n", " "))
	}

	// Omit the blank line before the first heading.
	return b.String()[1:], nil
}

// yamlValue converts a flag's command-line text to one line of YAML for a configuration file. For example, the list
// "a,b" becomes [a, b]. A path becomes absolute, so that it means the same wherever the file is saved.
func yamlValue(f Spec, text string) (value string, err error) {
	if text == "" {
		return "", nil
	}
	if f.isPath(text) {
		text, err = filepath.Abs(text)
		if err != nil {
			return "", err
		}
	}

	node := yamlScalar(text)
	if f.isList() {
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

func yamlScalar(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Value: text}
	// Without quotes, text such as "null" would be read as no value, and a line break would span lines.
	if node.ShortTag() == "!!null" || strings.Contains(text, "\n") {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
