package wire

import (
	"bytes"
	"encoding/base64"
	"math"
	"slices"
	"strconv"
	"time"
)

const maxOpaque = 32 // bytes of the flag O

// Meta holds the arguments of a meta command. Its slices point into the parsed line.
type Meta struct {
	Key        []byte // as sent
	Length     int64  // of the body
	Mode       byte   // of M, in upper case; 0 if not given
	Exptime    int64  // of T, as sent
	Flags      uint32 // of F
	Receipt    uint64 // of C
	Delta      uint64 // of D; 1 if it isn't given
	options    []byte // of L
	hint       []byte // of P
	flagWords  []byte // the line from its first flag on
	givenFlags letters
	keyBuffer  []byte // reusable buffer for the key after base64 decoding and appending the options of L
}

// letters is a set of ASCII letters.
type letters uint64

// lettersOf returns the set of the ASCII letters in text.
func lettersOf(text string) (set letters) {
	for i := range len(text) {
		set |= letter(text[i])
	}
	return set
}

// letter returns the set that contains only char, or the empty set if char is not a letter.
func letter(char byte) letters {
	switch {
	case 'A' <= char && char <= 'Z':
		return 1 << (char - 'A') // bits 0 to 25
	case 'a' <= char && char <= 'z':
		return 1 << (char - 'a' + 26) // bits 26 to 51
	}
	return 0
}

// metaFlags are the flags that each meta command takes. Proxies use P and L; here L carries queue options.
var metaFlags = [...]letters{
	VerbMetaGet:        lettersOf("bcfhklOqstuvTLP"),
	VerbMetaSet:        lettersOf("bcCFkMNOqsTLP"),
	VerbMetaDelete:     lettersOf("bCIkOqTLP"),
	VerbMetaArithmetic: lettersOf("bcCDEJkMNOqstTvLP"),
	VerbMetaDebug:      lettersOf("bkOLP"),
}

// Has reports whether the command has the flag.
func (m *Meta) Has(flag byte) bool { return m.givenFlags&letter(flag) != 0 }

// Hint returns the value of the flag P.
func (m *Meta) Hint() []byte { return m.hint }

// HasAny reports whether the command has at least one of the flags.
func (m *Meta) HasAny(flags string) bool { return m.givenFlags&lettersOf(flags) != 0 }

// Parse parses the arguments of a meta command into m: `<key> <flag>*`, or `<key> <length> <flag>*` for ms. A flag is a
// letter with an optional value, as in `jobs v T60`. Call ParseKey afterwards to validate the key.
func (m *Meta) Parse(verb Verb, args []byte) error {
	*m = Meta{keyBuffer: m.keyBuffer, Delta: 1}
	m.Key, m.flagWords = CutWord(args)

	if verb == VerbMetaSet {
		var length []byte
		var ok bool
		length, m.flagWords = CutWord(m.flagWords)
		m.Length, ok = parseLength(length)
		if !ok {
			m.parseFlags(verb) // only to find q
			return ErrLength
		}
	} else if len(m.Key) == 0 {
		return ErrUnknown
	}

	return m.parseFlags(verb)
}

// parseFlags parses m.flagWords, and refuses a flag that is repeated or that verb does not take. It continues after an
// error, because q applies even to a malformed line.
func (m *Meta) parseFlags(verb Verb) (firstErr error) {
	for word, rest := CutWord(m.flagWords); len(word) > 0; word, rest = CutWord(rest) {
		flag := word[0]
		bit := letter(flag)

		var err error
		switch {
		case metaFlags[verb]&bit == 0:
			err = ErrFlag
		case m.givenFlags&bit != 0:
			err = ErrDuplicateFlag
		default:
			err = m.parseFlag(verb, flag, word[1:])
		}

		if err == nil {
			m.givenFlags |= bit
		} else if firstErr == nil {
			firstErr = err
		}
	}

	return firstErr
}

// parseFlag validates the value of one flag of a meta command, such as the 60 of T60, and stores it in m.
func (m *Meta) parseFlag(verb Verb, flag byte, value []byte) error {
	ok := true
	switch flag {
	case 'T': // an expiry, lease or delay
		m.Exptime, ok = parseExptime(value)
	case 'F': // the client flags
		var clientFlags uint64
		clientFlags, ok = parseUint(value)
		m.Flags = uint32(clientFlags)
		ok = ok && clientFlags <= math.MaxUint32
	case 'C': // the CAS value
		m.Receipt, ok = parseUint(value)
	case 'D': // the amount of an increment
		m.Delta, ok = parseUint(value)
	case 'J', 'N', 'E': // memcached's initial value, auto-create TTL and new CAS: validated, but not used
		_, ok = parseUint(value)
	case 'L': // a list of queue options, as in Lt=500,open
		m.options = value
	case 'P': // a hint, which a server may ignore
		m.hint = value
	case 'O': // an opaque token, which the reply echoes
		if len(value) > maxOpaque {
			return ErrOpaque
		}
	case 'M':
		if verb == VerbMetaSet {
			return m.parseMode(value, "EAPRS", ErrSetMode) // add, append, prepend, replace or set
		}
		return m.parseMode(value, "ID+-", ErrArithmeticMode) // increment or decrement
	case 't', 'l', 'I': // these take no value, so t60 is probably a typo for T60
		ok = len(value) == 0
	case 'c': // asks for the CAS value; in a set, c7 is probably a typo for C7
		if verb == VerbMetaSet && len(value) > 0 {
			return ErrToken
		}
	}

	if !ok {
		return ErrToken
	}
	return nil
}

// parseMode parses the value of the flag M into m.Mode. It returns errInvalid unless the value is one character of
// modes, in upper or lower case.
func (m *Meta) parseMode(value []byte, modes string, errInvalid error) error {
	if len(value) != 1 {
		return errInvalid
	}

	m.Mode = value[0]
	if 'a' <= m.Mode && m.Mode <= 'z' {
		m.Mode -= 'a' - 'A' // to upper case
	}

	for i := range len(modes) {
		if m.Mode == modes[i] {
			return nil
		}
	}
	return errInvalid
}

// ParseKey parses the command's key into dst, together with the options that the flag L lists: `jobs Lt=500,open` means
// the same as `jobs/t=500/open`. An option that is not in allowed is an error. keyOptionsOff means that the server
// takes the whole key as the queue's name, so that only L can give options. dst is valid until the next call.
func (m *Meta) ParseKey(dst *Key, allowed OptionSet, keyOptionsOff bool) error {
	allowed = m.allowedOptions(allowed)
	if keyOptionsOff {
		return m.parsePlainKey(dst, allowed)
	}
	return m.parseKeyWithOptions(dst, allowed)
}

// allowedOptions adds impliedRelease to allowed if the flag I releases the message. With T-1 it buries instead.
func (m *Meta) allowedOptions(allowed OptionSet) OptionSet {
	releases := m.Has('I') && m.Exptime != -1
	if releases && allowed&OptRelease != 0 {
		return allowed | impliedRelease
	}
	return allowed
}

// parseKeyWithOptions parses a meta command's key into dst, with the options from both the key and the flag L. For
// example, `mg jobs/open Lt=500` is parsed as jobs/open/t=500.
func (m *Meta) parseKeyWithOptions(dst *Key, allowed OptionSet) error {
	const keyOptionsOff = false
	hasOptionList := len(m.options) > 0
	isBase64 := m.Has('b')
	if !hasOptionList && !isBase64 { // usually the key can be parsed in place
		return dst.Parse(m.Key, allowed, keyOptionsOff)
	}

	if err := m.decodeKeyIntoBuffer(); err != nil {
		return err
	}
	if hasOptionList {
		m.keyBuffer = m.appendOptionList(m.keyBuffer)
	}

	return dst.parseAnyLength(slices.Clip(m.keyBuffer), allowed, keyOptionsOff)
}

// parsePlainKey parses a meta command's key into dst, on a server that does not accept options inside keys. The whole
// key is then the queue's name, even if it has a slash.
//
// Options can still come from the flag L, whose value is in m.options. For example, `mg jobs Lt=500,open` yields the
// name jobs, with the options t=500 and open.
func (m *Meta) parsePlainKey(dst *Key, allowed OptionSet) error {
	if err := m.decodeKeyIntoBuffer(); err != nil {
		return err
	}
	name := m.keyBuffer

	// Refuse a key such as jobs/lease=30, whose client would silently use the wrong queue. A name with a slash is also
	// refused if L has options, so the parser below never splits a name.
	hasOptionList := m.listsKnownOption()
	if needsKeyOptions(name, m.options, hasOptionList) {
		*dst = Key{Raw: name, Name: name}
		return ErrOptionsOff
	}

	if hasOptionList {
		m.keyBuffer = m.appendOptionList(name) // jobs/t=500/open, the form that the parser expects
	}
	nameOnly := !hasOptionList
	err := dst.parseAnyLength(slices.Clip(m.keyBuffer), allowed, nameOnly)

	// The parser shortens a name such as {jobs} to jobs. Undo that, because this name must be taken literally.
	dst.Name = dst.Raw[:len(name)]
	return err
}

// listsKnownOption reports whether the flag L names an option. With plain keys, any other L is a hint for a proxy.
func (m *Meta) listsKnownOption() bool {
	const anyOption = ^noOptions
	return len(m.options) > 0 && firstOption(m.options, anyOption) != ""
}

// decodeKeyIntoBuffer sets m.keyBuffer to the decoded key, and checks its length.
func (m *Meta) decodeKeyIntoBuffer() error {
	key, err := m.appendDecodedKey(m.keyBuffer[:0])
	if err != nil {
		return err
	}
	m.keyBuffer = key

	if len(key) == 0 || len(key) > maxKey {
		return ErrFormat
	}
	return nil
}

// appendDecodedKey appends the key to buf. With the flag b, it decodes the key from base64.
func (m *Meta) appendDecodedKey(buf []byte) ([]byte, error) {
	if !m.Has('b') {
		return append(buf, m.Key...), nil
	}

	buf, err := base64.StdEncoding.Strict().AppendDecode(buf, m.Key)
	if err != nil {
		return nil, ErrKeyEncoding
	}
	if bytes.IndexByte(m.Key, '\r') >= 0 { // the decoder skips CR instead of refusing it
		return nil, ErrKeyEncoding
	}

	return buf, nil
}

// appendOptionList appends the flag L in the syntax of a key: `jobs Lt=500,open` becomes `jobs/t=500/open`.
func (m *Meta) appendOptionList(key []byte) []byte {
	key = append(key, '/')
	for _, char := range m.options {
		if char == ',' {
			char = '/'
		}
		key = append(key, char)
	}
	return key
}

// needsKeyOptions reports whether a server that takes keys literally must refuse a meta command, because it would use
// the wrong queue. For example, `mg jobs/lease=30` means the queue "jobs", but would read one named "jobs/lease=30".
// optionList is the value of the flag L, and hasOptionList reports whether it names any option.
func needsKeyOptions(key, optionList []byte, hasOptionList bool) bool {
	_, optionsInKey := cutOption(key)
	if !hasOptionList {
		// A slash may be part of a name, so refuse only the options that qserver's own client packages put in keys.
		const sentByClientPackages = OptDedup | OptLease | OptWorker
		return firstOption(optionsInKey, sentByClientPackages) != ""
	}

	// The option or= names a further queue. In `mg high Lor={low}`, the parser would take the braces for a hint to a
	// proxy, and read from "low" instead of "{low}".
	for word := range bytes.SplitSeq(optionList, []byte{','}) {
		name, namesQueue := bytes.CutPrefix(word, []byte("or="))
		hasProxyMarkers := len(unwrapName(name)) != len(name)
		if namesQueue && hasProxyMarkers {
			return true
		}
	}

	return len(optionsInKey) > 0 // options in both places, as in `mg jobs/open Lt=500`
}

// Item holds the properties of a message that meta flags can request.
type Item struct {
	Receipt     uint64
	Flags       uint32
	Redelivered bool
	Age         time.Duration // since it was enqueued
	Lease       time.Duration // remaining time; 0 if there is no lease
	Size        int64         // of the body
}

// AppendReply appends a reply line: code, then the requested flags in the order of the request. If the item is nil,
// only the opaque (O) and the key (k) are returned.
func (m *Meta) AppendReply(buf []byte, code string, item *Item) []byte {
	buf = append(buf, code...)
	buf = m.appendFlags(buf, item)
	return append(buf, '\r', '\n')
}

// AppendValue appends the line that precedes a message's body: VA, its size and the requested flags, as in "VA 5 c7".
func (m *Meta) AppendValue(buf []byte, item *Item) []byte {
	buf = append(buf, "VA "...)
	buf = strconv.AppendInt(buf, item.Size, 10)
	buf = m.appendFlags(buf, item)
	return append(buf, '\r', '\n')
}

// appendFlags appends to a reply the flags that the request asks for, in its order. For `mg jobs k s`, that may be
// " kjobs s5": the key and the message's size. If item is nil, the flags that describe a message are left out.
func (m *Meta) appendFlags(buf []byte, item *Item) []byte {
	for word, rest := CutWord(m.flagWords); len(word) > 0; word, rest = CutWord(rest) {
		flag := word[0]
		switch flag {
		case 'O': // the opaque token is echoed
			buf = append(buf, ' ')
			buf = append(buf, word...)
		case 'k':
			buf = append(buf, ' ', 'k')
			buf = append(buf, m.Key...)
			if isBase64 := m.Has('b'); isBase64 {
				buf = append(buf, ' ', 'b')
			}
		}

		if item == nil {
			continue
		}
		if value, ok := item.flagValue(flag); ok {
			buf = append(buf, ' ', flag)
			buf = strconv.AppendInt(buf, value, 10)
		}
	}

	return buf
}

// flagValue returns the property that a meta flag requests. ok is false if the flag requests none.
func (it *Item) flagValue(flag byte) (value int64, ok bool) {
	switch flag {
	case 'c': // memcached's "CAS value"
		return int64(it.Receipt), true
	case 'f': // "client flags"
		return int64(it.Flags), true
	case 'h': // "hit before"
		if it.Redelivered {
			return 1, true
		}
		return 0, true
	case 'l': // "seconds since last access"
		return int64(it.Age / time.Second), true
	case 's': // "size"
		return it.Size, true
	case 't': // "time to live"
		if it.Lease <= 0 {
			const noExpiry = -1
			return noExpiry, true
		}
		secondsRoundedUp := (it.Lease + time.Second - 1) / time.Second
		return int64(secondsRoundedUp), true
	}

	return 0, false
}
