package wire

import "errors"

// Errors of all commands. Each error's text is its reply in the text protocol, without the CRLF.
var (
	ErrUnknown     = errors.New("ERROR")
	ErrFormat      = errors.New("CLIENT_ERROR bad command line format")
	ErrLength      = errors.New("CLIENT_ERROR bad command line format") // the end of the command's body is unknown
	ErrOption      = errors.New("CLIENT_ERROR " + unknownOption)
	ErrDeleteUsage = errors.New("CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]")
	ErrExptime     = errors.New("CLIENT_ERROR invalid exptime argument")
	ErrDelta       = errors.New("CLIENT_ERROR invalid numeric delta argument")
	ErrTooLarge    = errors.New("SERVER_ERROR object too large for cache")
)

// Errors of meta commands.
var (
	ErrFlag           = errors.New("CLIENT_ERROR invalid flag")
	ErrDuplicateFlag  = errors.New("CLIENT_ERROR duplicate flag")
	ErrToken          = errors.New("CLIENT_ERROR bad token in command line format")
	ErrSetMode        = errors.New("CLIENT_ERROR invalid mode for ms M token")
	ErrArithmeticMode = errors.New("CLIENT_ERROR invalid mode for ma M token")
	ErrOpaque         = errors.New("CLIENT_ERROR opaque token too long")
	ErrKeyEncoding    = errors.New("CLIENT_ERROR error decoding key")
)

// BinaryError returns the binary protocol's status and text for a parser's error.
func BinaryError(err error) (Status, string) {
	if reason, ok := errors.AsType[valueError](err); ok {
		return StatusInvalid, string(reason)
	}

	switch {
	case errors.Is(err, ErrUnknown):
		return StatusUnknown, "Unknown command"
	case errors.Is(err, ErrTooLarge):
		return StatusTooLarge, "Too large."
	case errors.Is(err, ErrOption):
		return StatusInvalid, unknownOption
	}
	return StatusInvalid, "Invalid arguments"
}
