package wire

// Verb is what a command does: the first word of a line, or the opcode of a binary request.
type Verb uint8

const (
	VerbUnknown Verb = iota
	VerbNone         // an empty line
	VerbSet
	VerbAdd
	VerbReplace
	VerbAppend
	VerbPrepend
	VerbCas
	VerbGet
	VerbGets
	VerbGat
	VerbGats
	VerbDelete
	VerbTouch
	VerbIncr
	VerbDecr
	VerbStats
	VerbDumpStats
	VerbVersion
	VerbVerbosity
	VerbFlushAll
	VerbFlush
	VerbQuit
	VerbMetaGet
	VerbMetaSet
	VerbMetaDelete
	VerbMetaArithmetic
	VerbNoop
	VerbMetaDebug
	VerbHTTP // not memcached at all: an HTTP request
)

// verbOf returns the verb for word, ignoring case, or VerbUnknown.
func verbOf(word []byte) Verb {
	if verb := verbOfLowerCase(word); verb != VerbUnknown {
		return verb
	}

	// Convert the word to lower case without allocating. Every verb fits this buffer.
	var lower [16]byte
	if len(word) > len(lower) {
		return VerbUnknown
	}
	for i, char := range word {
		if 'A' <= char && char <= 'Z' {
			char += 'a' - 'A'
		}
		lower[i] = char
	}

	return verbOfLowerCase(lower[:len(word)])
}

// verbOfLowerCase returns the verb for a command's lower-case name, or VerbUnknown if there is no such command.
func verbOfLowerCase(word []byte) Verb {
	switch string(word) {
	case "":
		return VerbNone
	case "set":
		return VerbSet
	case "get":
		return VerbGet
	case "gets":
		return VerbGets
	case "delete":
		return VerbDelete
	case "add":
		return VerbAdd
	case "replace":
		return VerbReplace
	case "append":
		return VerbAppend
	case "prepend":
		return VerbPrepend
	case "cas":
		return VerbCas
	case "gat":
		return VerbGat
	case "gats":
		return VerbGats
	case "touch":
		return VerbTouch
	case "incr":
		return VerbIncr
	case "decr":
		return VerbDecr
	case "stats":
		return VerbStats
	case "dump_stats":
		return VerbDumpStats
	case "version":
		return VerbVersion
	case "verbosity":
		return VerbVerbosity
	case "flush_all":
		return VerbFlushAll
	case "flush":
		return VerbFlush
	case "quit":
		return VerbQuit
	case "mg":
		return VerbMetaGet
	case "ms":
		return VerbMetaSet
	case "md":
		return VerbMetaDelete
	case "ma":
		return VerbMetaArithmetic
	case "mn":
		return VerbNoop
	case "me":
		return VerbMetaDebug
	}
	return VerbUnknown
}
