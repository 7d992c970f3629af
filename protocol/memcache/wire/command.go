package wire

import (
	"bytes"
	"math"
)

// Protocol identifies one of memcached's protocols. A reply uses the protocol of its request.
type Protocol uint8

const (
	ClassicText Protocol = iota
	MetaText
	Binary
)

// Command is a parsed command. Its slices point into the parsed line. In its methods, keyOptionsOff means that the
// whole key is the queue name, and allowed is the set of key options to accept.
type Command struct {
	Verb     Verb
	Protocol Protocol
	Upper    bool   // the verb was not all lower case, as with some Kestrel clients
	Args     []byte // what follows the verb
	NoReply  bool
	Key      Key
	Flags    uint32
	Exptime  int64 // as sent
	Length   int64 // of the body
	CAS      uint64
	Delta    uint64 // of incr and decr
}

// Parse resets c and splits line into Verb and Args. The caller then parses Args with the method for that verb, such as
// ParseStore.
func (c *Command) Parse(line []byte) {
	word, rest := CutWord(line)
	*c = Command{Verb: verbOfLowerCase(word), Args: rest}
	if c.Verb == VerbUnknown { // try again, ignoring case
		c.Verb = verbOf(word)
		c.Upper = c.Verb != VerbUnknown
	}

	// GET and DELETE are also methods of HTTP.
	mayBeHTTP := c.Verb == VerbUnknown || c.Verb == VerbGet || c.Verb == VerbDelete
	if mayBeHTTP && isHTTP(word, rest) {
		c.Verb = VerbHTTP
	}
}

// CutWord returns the first space-separated word of line, and the rest. word is empty if no words are left.
func CutWord(line []byte) (word, rest []byte) {
	for len(line) > 0 && line[0] == ' ' {
		line = line[1:]
	}

	for i, char := range line {
		if char == ' ' {
			return line[:i], line[i+1:]
		}
	}
	return line, nil
}

// lastWord returns the last space-separated word of line. It is empty if line has no words.
func lastWord(line []byte) []byte {
	line = bytes.TrimRight(line, " ")
	lastSpace := bytes.LastIndexByte(line, ' ') // -1 if there is none
	return line[lastSpace+1:]
}

// isHTTP reports whether a line, split after its first word, is part of an HTTP request. The body of such a request
// must not run as commands. A lower-case get never matches.
func isHTTP(word, rest []byte) bool {
	if string(word) == "POST" {
		return true
	}

	mayBeHostHeader := len(word) == len("host:") && word[len("host")] == ':' // a cheap test first
	if mayBeHostHeader && bytes.EqualFold(word, []byte("host:")) {
		return true
	}

	// A request line has a method in upper case and ends with a version, as in "GET / HTTP/1.1".
	for _, char := range word {
		if char < 'A' || char > 'Z' {
			return false
		}
	}
	return bytes.HasPrefix(lastWord(rest), []byte("HTTP/"))
}

// IsGet reports whether line, which may be incomplete, begins with get, gets, gat or gats.
func IsGet(line []byte) bool {
	word, _ := CutWord(line)
	switch verbOf(word) {
	case VerbGet, VerbGets, VerbGat, VerbGats:
		return true
	}
	return false
}

// BodyLength returns the length of the body that follows the command, or -1 if the verb has no body. It does not
// validate the other arguments. It returns ErrLength if the length is missing or invalid.
func (c *Command) BodyLength() (int64, error) {
	var wordsBeforeLength int
	switch c.Verb {
	case VerbSet, VerbAdd, VerbReplace, VerbAppend, VerbPrepend, VerbCas:
		wordsBeforeLength = 3 // <key> <flags> <exptime>
	case VerbMetaSet:
		wordsBeforeLength = 1 // <key>
	default:
		return -1, nil
	}

	word, rest := CutWord(c.Args)
	for range wordsBeforeLength {
		word, rest = CutWord(rest)
	}

	length, ok := parseLength(word)
	if !ok {
		return 0, ErrLength
	}
	return length, nil
}

// ParseStore parses `<key> <flags> <exptime> <length> [<cas>] [noreply]`. It returns ErrTooLarge if the length exceeds
// Key.MaxBody(maxItem).
func (c *Command) ParseStore(allowed OptionSet, keyOptionsOff bool, maxItem int64) error {
	if err := c.parseStore(allowed, keyOptionsOff); err != nil {
		c.detectNoReply() // parsing may have stopped early, but noreply applies even to a malformed line
		return err
	}

	if c.Length > c.Key.MaxBody(maxItem) {
		return ErrTooLarge
	}
	return nil
}

// parseStore parses the arguments of a set or a similar command into c: `<key> <flags> <exptime> <length> [<cas>]
// [noreply]`. The key may have the options in allowed. If keyOptionsOff is true, the whole key is the queue's name.
func (c *Command) parseStore(allowed OptionSet, keyOptionsOff bool) error {
	key, rest := CutWord(c.Args)
	flags, rest := CutWord(rest)
	exptime, rest := CutWord(rest)
	length, rest := CutWord(rest)
	var cas []byte
	if c.Verb == VerbCas {
		cas, rest = CutWord(rest)
	}
	noReply, rest := CutWord(rest)

	// Check the length first: the caller needs it to discard the body after any other error.
	var ok bool
	c.Length, ok = parseLength(length)
	if !ok {
		return ErrLength
	}

	if err := c.parseNoReply(noReply, rest); err != nil {
		return err
	}

	if c.Verb == VerbCas {
		c.CAS, ok = parseUint(cas)
		if !ok {
			return ErrFormat
		}
	}

	if err := c.Key.Parse(key, allowed, keyOptionsOff); err != nil {
		return err
	}
	return c.parseFlagsAndExptime(flags, exptime)
}

// parseFlagsAndExptime parses those two words of a storage command into c.
func (c *Command) parseFlagsAndExptime(flags, exptime []byte) error {
	bits, ok := parseUint(flags)
	if !ok || bits > math.MaxUint32 {
		return ErrFormat
	}
	c.Flags = uint32(bits)

	c.Exptime, ok = parseExptime(exptime)
	if !ok {
		return ErrFormat
	}
	return nil
}

// parseNoReply parses the end of a storage command, word and rest, which must be empty or just noreply.
func (c *Command) parseNoReply(word, rest []byte) error {
	if len(word) == 0 {
		return nil
	}
	if extra, _ := CutWord(rest); len(extra) > 0 {
		return ErrUnknown
	}

	c.NoReply = string(word) == "noreply"
	if !c.NoReply {
		return ErrFormat
	}
	return nil
}

// ParseGat parses `<seconds> <key>+` and returns the part with the keys.
func (c *Command) ParseGat() (keys []byte, err error) {
	seconds, keys := CutWord(c.Args)
	if firstKey, _ := CutWord(keys); len(firstKey) == 0 {
		return nil, ErrUnknown
	}

	var ok bool
	c.Exptime, ok = parseExptime(seconds)
	if !ok {
		return nil, ErrExptime
	}
	return keys, nil
}

// ParseDelete parses `<key> [0] [noreply]`.
func (c *Command) ParseDelete(keyOptionsOff bool) error {
	key, rest := CutWord(c.Args)
	if len(key) == 0 {
		return ErrUnknown
	}

	word, rest := CutWord(rest)
	if string(word) == "0" {
		word, rest = CutWord(rest)
	}
	if !c.parseOptionalNoReply(word, rest) {
		return ErrDeleteUsage
	}

	return c.Key.Parse(key, DeleteOptions, keyOptionsOff)
}

// ParseTouch parses `<key> <seconds> [noreply]`.
func (c *Command) ParseTouch(keyOptionsOff bool) error {
	seconds, err := c.parseKeyAndWord(TouchOptions, keyOptionsOff)
	if err != nil {
		return err
	}

	var ok bool
	c.Exptime, ok = parseExptime(seconds)
	if !ok || c.Exptime < 0 {
		return ErrExptime
	}
	return nil
}

// ParseDelta parses `<key> <delta> [noreply]` of incr and decr.
func (c *Command) ParseDelta(keyOptionsOff bool) error {
	delta, err := c.parseKeyAndWord(DeltaOptions(c.Verb), keyOptionsOff)
	if err != nil {
		return err
	}

	var ok bool
	c.Delta, ok = parseUint(delta)
	if !ok {
		return ErrDelta
	}
	return nil
}

// DeltaOptions returns the key options that incr or decr accepts.
func DeltaOptions(verb Verb) OptionSet {
	if verb == VerbIncr {
		return OptKick | OptPurge
	}
	return noOptions
}

// parseKeyAndWord parses `<key> <word> [noreply]` and returns the word.
func (c *Command) parseKeyAndWord(allowed OptionSet, keyOptionsOff bool) (word []byte, err error) {
	key, rest := CutWord(c.Args)
	word, rest = CutWord(rest)
	if len(word) == 0 {
		return nil, ErrUnknown
	}

	noReply, rest := CutWord(rest)
	if !c.parseOptionalNoReply(noReply, rest) {
		return nil, ErrFormat
	}

	return word, c.Key.Parse(key, allowed, keyOptionsOff)
}

// parseOptionalNoReply reports whether the remaining arguments, word and rest, are empty or just noreply. It also sets
// c.NoReply.
func (c *Command) parseOptionalNoReply(word, rest []byte) bool {
	if len(word) == 0 {
		return true
	}

	c.detectNoReply()
	extra, _ := CutWord(rest)
	return string(word) == "noreply" && len(extra) == 0
}

// detectNoReply sets c.NoReply if the last word is noreply, even if the line is otherwise invalid.
func (c *Command) detectNoReply() { c.NoReply = string(lastWord(c.Args)) == "noreply" }

// ParseVerbosity parses `<level> [noreply]`.
func (c *Command) ParseVerbosity() error {
	c.detectNoReply()

	level, _ := CutWord(c.Args)
	if _, ok := parseUint(level); !ok {
		return ErrUnknown
	}
	return nil
}

// ParseFlushAll parses `[0] [noreply]`. A purge can't be delayed.
func (c *Command) ParseFlushAll() error {
	c.detectNoReply() // leaves the word in c.Args

	word, rest := CutWord(c.Args)
	hasDelay := len(word) > 0 && string(word) != "noreply"
	if hasDelay {
		delay, ok := parseExptime(word)
		if !ok || delay != 0 {
			return ErrExptime
		}
	}

	return checkOnlyZeroOrNoReply(rest)
}

// checkOnlyZeroOrNoReply rejects any argument other than 0 and noreply, such as a delay or another queue.
func checkOnlyZeroOrNoReply(args []byte) error {
	for word, rest := CutWord(args); len(word) > 0; word, rest = CutWord(rest) {
		if string(word) != "0" && string(word) != "noreply" {
			return ErrFormat
		}
	}
	return nil
}

// ParseFlush parses Kestrel's `<key> [noreply]`.
func (c *Command) ParseFlush(keyOptionsOff bool) error {
	c.detectNoReply()

	key, rest := CutWord(c.Args)
	if len(key) == 0 {
		return ErrUnknown
	}
	if err := checkOnlyZeroOrNoReply(rest); err != nil {
		return err
	}

	return c.Key.Parse(key, noOptions, keyOptionsOff)
}
