package server

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"

	mcwire "qserver/protocol/memcache/wire"
)

// optionFlags maps key options to the flags, and JSON fields, that have the same meaning.
var optionFlags = map[string]string{
	"delay": "delay",
	"pri":   "priority",
	"lease": "lease",
	"dedup": "dedup",
	"trace": "trace",
	"group": "group",
	"key":   "key",
}

// pathOptions are the key options that are still accepted as part of a queue name. HTTP clients may rely on names
// such as cache/purge, which were valid before these options existed.
const pathOptions = mcwire.OptRequeue | mcwire.OptPurge | mcwire.OptWorker | mcwire.JobOptions |
	mcwire.OptRunning | mcwire.OptRetry | mcwire.OptCancel | mcwire.OptOutbox

// checkAddressable returns an error if, with key options on, a worker that uses name as its key would not reach the
// queue of that name. A path such as a/b is accepted: HTTP clients can use it, and a memcached client gets an error for
// it rather than another queue.
func checkAddressable(name []byte) error {
	const (
		noOptions     = 0
		keyOptionsOff = false
	)

	var key mcwire.Key
	isValidKey := key.Parse(name, noOptions, keyOptionsOff) == nil
	if isValidKey && bytes.Equal(key.Name, name) {
		return nil
	}

	// In "jobs/delay=5", for example, option is "delay".
	_, options, hasSlash := strings.Cut(string(name), "/")
	option, _, hasValue := strings.Cut(options, "=")
	optionLike := hasValue && strings.TrimFunc(option, unicode.IsLetter) == "" // also a misspelled one
	if hasSlash && !optionLike {
		// A plain path fails to parse before any option is recognized. Those in pathOptions count as ordinary words.
		err := key.Parse(name, ^pathOptions, keyOptionsOff)
		isPlainPath := err != nil && key.Options == noOptions
		if isPlainPath {
			return nil
		}
	}

	cause := "a / starts the options of a key"
	advice := "choose another name"
	if !hasSlash {
		cause = fmt.Sprintf("as a key it means the queue %q", key.Name)
	} else if flag := optionFlags[option]; flag != "" {
		advice = fmt.Sprintf("use the queue %q and the flag -%s (%[2]q in JSON)", key.Name, flag)
	}

	return fmt.Errorf("memcached clients cannot address a queue named %q, because %s: %s,"+
		" or start the server with -key-options=off", name, cause, advice)
}
