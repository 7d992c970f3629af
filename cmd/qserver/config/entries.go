package config

import (
	"errors"
	"fmt"
	"slices"
)

// Entry is a key of a configuration file, with its value.
type Entry struct {
	Key   string // the flag's name
	Value string // in command-line syntax; a path is not resolved
	Line  string // both, as one line of YAML
}

// ParseEntries returns the entries in text, the content of the configuration file at path. It does not validate the
// values, and leaves out unknown keys.
func ParseEntries(path string, text []byte) ([]Entry, error) {
	pairs, err := decodeMapping(path, normalizeYAML(text))
	if err != nil {
		return nil, err
	}

	specs := Flags()
	var entries []Entry
	for pair := range slices.Chunk(pairs, 2) {
		key := pair[0]
		i := slices.IndexFunc(specs, func(spec Spec) bool { return spec.Name == flagName(key) })
		if i < 0 {
			continue
		}
		spec := specs[i]

		value, err := flagText(spec, pair[1])
		if err != nil {
			return nil, &FileError{Path: path, Line: key.Line, Err: fmt.Errorf("%s: %w", key.Value, err)}
		}
		encoded, err := encodeYAML(spec, value)
		if err != nil {
			return nil, err
		}
		entries = append(entries, Entry{Key: spec.Name, Value: value, Line: spec.Name + ": " + encoded})
	}
	return entries, nil
}

// ParseAddition validates text, the content of the file at path, as an addition to the configuration file base. It
// returns the entries of text that have a value. refuse returns an error for a key that text may not have.
func ParseAddition(path string, text, base []byte, refuse func(key string) error) ([]Entry, error) {
	pairs, err := decodeMapping(path, normalizeYAML(text))
	if err != nil {
		return nil, err
	}

	var errs []error
	for pair := range slices.Chunk(pairs, 2) {
		if err := refuse(flagName(pair[0])); err != nil {
			errs = append(errs, &FileError{Path: path, Line: pair[0].Line, Err: err})
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	loaded, err := newLoader()
	if err != nil {
		return nil, err
	}
	loaded.config.File = path // so that a conflict cites its line in text

	const baseName = "the node's configuration"
	basePairs, err := decodeMapping(baseName, base)
	if err != nil {
		return nil, err
	}
	baseErr := loaded.readPairs(baseName, basePairs)
	additionErr := loaded.readPairs(path, pairs)
	if err := errors.Join(baseErr, additionErr); err != nil {
		return nil, err
	}
	if err := loaded.check(); err != nil {
		return nil, err
	}

	entries, err := ParseEntries(path, text)
	return slices.DeleteFunc(entries, func(entry Entry) bool { return entry.Value == "" }), err
}
