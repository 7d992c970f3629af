package wire

import (
	"bytes"
	"fmt"
)

// ErrOptionsOff refuses a client that relies on options where keys are plain. It matches ErrOption.
var ErrOptionsOff error = valueError("this client needs queue options, but the server runs with -key-options off")

// unknownOption begins the error for an option that a command cannot have. The client packages match these words.
const unknownOption = "unknown queue option (see -key-options)"

// Refuse returns ErrOption, and records a detailed error for Explain: the name of the key's first option that is in
// set, followed by reason.
func (k *Key) Refuse(set OptionSet, reason string) error {
	option := k.optionName(set)
	return k.refuse(option + " " + reason)
}

// refuse records why the key is refused, so that Explain can tell the client. It returns ErrOption unwrapped, because
// callers may compare it with ==.
func (k *Key) refuse(reason string) error {
	k.refusal = valueError(unknownOption + ": " + reason)
	return ErrOption
}

// Explain adds the option and the reason to an ErrOption of this key. It returns any other error unchanged.
func (k *Key) Explain(err error) error {
	if err == ErrOption && k.refusal != nil {
		return k.refusal
	}
	return err
}

// optionName returns the name, as sent, of the first of the key's options that is in set.
func (k *Key) optionName(set OptionSet) string {
	_, options := cutOption(k.Raw)
	return firstOption(options, set)
}

// firstOption returns the name of the first option in list that is in set, or "". Options are separated by slashes or,
// as in the flag L, by commas.
func firstOption(list []byte, set OptionSet) string {
	isSeparator := func(char rune) bool { return char == '/' || char == ',' }

	for word := range bytes.FieldsFuncSeq(list, isSeparator) {
		name, _, hasValue := bytes.Cut(word, []byte{'='})
		spec := findOption(name, hasValue)
		if spec != nil && spec.bit&set != 0 {
			return string(name)
		}
	}
	return ""
}

// unknownOptionError returns the error for an option that does not exist, or that wrongly has or lacks a value.
func (k *Key) unknownOptionError(name []byte, hasValue bool) error {
	existsInOtherForm := findOption(name, !hasValue) != nil

	var format string
	switch {
	case !existsInOtherForm:
		format = "%+.32q is not an option" // some libraries have a small buffer for a response line
	case hasValue:
		format = "%s takes no value"
	default:
		format = "%s needs a value"
	}

	return k.refuse(fmt.Sprintf(format, string(name)))
}

// checkAtMostOne returns an error if the key has several of the options in set.
func (k *Key) checkAtMostOne(set OptionSet) error { return k.checkNotCombined(set, set) }

// checkOnlyWith returns an error if the key combines opt with an option that is not in others.
func (k *Key) checkOnlyWith(opt, others OptionSet) error { return k.checkNotCombined(opt, ^others) }

// checkUsedAlone returns an error if the key combines an option in set with any other option.
func (k *Key) checkUsedAlone(set OptionSet) error { return k.checkOnlyWith(set, noOptions) }

// checkNotCombined returns an error that names both options if the key has one from opt and another from others.
func (k *Key) checkNotCombined(opt, others OptionSet) error {
	given := opt & k.Options
	first := given & -given // the lowest bit: one option is enough for the error

	remaining := k.Options &^ first
	conflicting := remaining & others
	if first == 0 || conflicting == 0 {
		return nil
	}

	return k.Refuse(first, "cannot be combined with "+k.optionName(conflicting))
}
