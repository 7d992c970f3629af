package cli

import (
	"flag"
	"fmt"
	"slices"
)

// Flag describes a flag for the help, the man page and shell completion.
type Flag struct {
	Name        string
	Placeholder string // of its value, as in "QUEUE" or "once|skip"; "" for a switch
	Default     string // as a user would type it, or "" if there is none
	Description string
	Group       string // the heading under which the help lists it
}

// CommonFlags is the heading of the flags that many commands share. The help lists them last.
const CommonFlags = "Common flags"

// Flags is the flag set of a subcommand. Declare each flag with a method of this type, and not of the embedded set,
// because the help, the man page and shell completion are derived from these declarations.
type Flags struct {
	*flag.FlagSet
	group    string
	declared *[]Flag // shared by all groups
}

// NewFlags returns an empty flag set for a subcommand. It returns parse errors instead of exiting.
func NewFlags(command string) *Flags {
	return &Flags{FlagSet: flag.NewFlagSet(command, flag.ContinueOnError), group: "Flags", declared: new([]Flag)}
}

// Group returns a view of f whose declarations the help lists under heading.
func (f *Flags) Group(heading string) *Flags {
	return &Flags{FlagSet: f.FlagSet, group: heading, declared: f.declared}
}

// Bool declares a switch that is off by default.
func (f *Flags) Bool(name, description string) *bool {
	on := new(bool)
	f.BoolVar(on, name, description)
	return on
}

// BoolVar declares a switch whose default is the current value of *to.
func (f *Flags) BoolVar(to *bool, name, description string) {
	f.FlagSet.BoolVar(to, name, *to, description)
	f.describe(name, "", "", description)
}

// String declares a flag that accepts any text.
func (f *Flags) String(name, placeholder, byDefault, description string) *string {
	text := new(string)
	f.StringVar(text, name, placeholder, byDefault, description)
	return text
}

// StringVar declares a flag that stores any text in *to.
func (f *Flags) StringVar(to *string, name, placeholder, byDefault, description string) {
	f.FlagSet.StringVar(to, name, byDefault, description)
	f.describe(name, placeholder, byDefault, description)
}

// Func declares a flag whose value is passed to parse. Unless byDefault is "", parse receives that at once.
func (f *Flags) Func(name, placeholder, byDefault, description string, parse func(string) error) {
	if byDefault != "" {
		if err := parse(byDefault); err != nil {
			panic(fmt.Sprintf("the default of -%s: %v", name, err))
		}
	}

	f.FlagSet.Func(name, description, parse)
	f.describe(name, placeholder, byDefault, description)
}

// Given reports whether the parsed command line has the named flag.
func (f *Flags) Given(name string) (found bool) {
	f.Visit(func(given *flag.Flag) { found = found || given.Name == name })
	return found
}

// Declared returns the flags in the order of the help, which is that of their declarations with CommonFlags last.
func (f *Flags) Declared() []Flag {
	isCommon := func(option Flag) bool { return option.Group == CommonFlags }
	isSpecific := func(option Flag) bool { return !isCommon(option) }

	specific := slices.DeleteFunc(slices.Clone(*f.declared), isCommon)
	common := slices.DeleteFunc(slices.Clone(*f.declared), isSpecific)
	return append(specific, common...)
}

func (f *Flags) describe(name, placeholder, byDefault, description string) {
	*f.declared = append(*f.declared, Flag{
		Name: name, Placeholder: placeholder, Default: byDefault, Description: description, Group: f.group,
	})
}
