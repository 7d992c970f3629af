package wire

import (
	"bytes"
	"encoding/hex"

	"qserver/internal/value"
)

// JobOptions are the options of an enqueue that name its message group and its job key.
const JobOptions = OptGroup | OptGroupLimit | OptKey

// Errors for JobOptions in a command that cannot have them. They match ErrOption.
var (
	ErrCancel  error = valueError("queue option key= cancels a waiting job here, so it takes no other option, receipt or release flag")
	ErrReplace error = valueError("replace takes queue options only together with key=")

	errGroupUse   error = valueError("queue options group= and group_limit= apply only to an enqueue")
	errKeyUse     error = valueError("queue option key= applies only to an enqueue, a delete or a get with info")
	errKeyGet     error = valueError("a get cannot select a message by key=; use QUEUE/key=K/info, with no other option, to look it up")
	errLimitAlone error = valueError("queue option group_limit= needs group=")
)

// Group returns the decoded value of group=, or "".
func (k *Key) Group() string { return k.decodedOptionValue(OptGroup, "/group=") }

// JobKey returns the decoded value of key=, or "".
func (k *Key) JobKey() string { return k.decodedOptionValue(OptKey, "/key=") }

// GroupLimit returns the value of group_limit=, or "". Parse does not validate it.
func (k *Key) GroupLimit() string { return string(k.rawOptionValue(OptGroupLimit, "/group_limit=")) }

// decodedOptionValue returns the percent-decoded value of opt, which follows prefix in Raw, or "".
func (k *Key) decodedOptionValue(opt OptionSet, prefix string) string {
	encoded := k.rawOptionValue(opt, prefix)

	var buf [value.MaxName]byte
	decoded := appendDecoded(buf[:0], encoded)
	return string(decoded)
}

// rawOptionValue returns the value of opt, which follows prefix in Raw, or nil if the key lacks that option. It
// searches each time, because fields for these values would enlarge every connection.
func (k *Key) rawOptionValue(opt OptionSet, prefix string) []byte {
	if k.Options&opt == 0 {
		return nil
	}
	return k.valueAfter(prefix)
}

// valueAfter returns the text between prefix and the next option in Raw.
func (k *Key) valueAfter(prefix string) []byte {
	_, rest, _ := bytes.Cut(k.Raw, []byte(prefix))
	text, _ := cutOption(rest)
	return text
}

// appendDecoded appends encoded to buf with its percent escapes decoded, so that "a%2Fb" becomes "a/b". A % that starts
// no escape stays as it is.
func appendDecoded(buf, encoded []byte) []byte {
	for i := 0; i < len(encoded); i++ {
		mayBeEscape := encoded[i] == '%' && i+2 < len(encoded)
		if mayBeEscape {
			hexDigits := encoded[i+1 : i+3]
			var decoded [1]byte
			if _, err := hex.Decode(decoded[:], hexDigits); err == nil {
				buf = append(buf, decoded[0])
				i += len(hexDigits)
				continue
			}
		}

		buf = append(buf, encoded[i])
	}

	return buf
}

// parseName validates the value of group= or key=.
func parseName(_ *Key, option, encoded []byte) error {
	var buf [value.MaxName]byte
	name := appendDecoded(buf[:0], encoded)

	if err := value.CheckName(name); err != nil {
		return badValue(option, err.Error()+" after percent-decoding")
	}
	return nil
}

// misplacedOptionError returns the error for an option that the command does not take.
func (k *Key) misplacedOptionError(opt OptionSet) error {
	switch {
	case opt == OptKey:
		return errKeyUse
	case opt&(OptGroup|OptGroupLimit) != 0:
		return errGroupUse
	}

	return k.refuse(k.optionName(opt) + " does not apply to this command")
}

// checkJobOptions returns an error if the key's options group=, group_limit= or key= conflict with its command or its
// other options. allowed, the options that the command accepts, identifies the command.
func (k *Key) checkJobOptions(allowed OptionSet) error {
	isGet := allowed&OptInfo != 0
	isDelete := allowed&OptRelease != 0
	isLookup := k.hasExactly(OptKey|OptInfo) || k.hasExactly(OptKey|OptInfo|OptWait) // jobs/key=K/info

	switch {
	case isGet && !isLookup:
		return errKeyGet
	case isDelete && !k.hasExactly(OptKey):
		return ErrCancel
	case k.hasAny(OptFail | OptWorker): // a set that enqueues nothing
		return k.misplacedOptionError(k.Options & JobOptions)
	case k.hasAny(OptGroupLimit) && !k.hasAny(OptGroup):
		return errLimitAlone
	}
	return nil
}

// CancelsRunning reports whether the key has the option running, with which a delete also cancels reserved jobs.
func (k *Key) CancelsRunning() bool { return k.hasAny(OptRunning) }

// checkRunning accepts the option running only in `delete QUEUE/key=K/running`.
func (k *Key) checkRunning() error {
	if !k.hasAny(OptKey) {
		return k.refuse("running needs key=")
	}
	return k.checkOnlyWith(OptKey, OptRunning)
}
