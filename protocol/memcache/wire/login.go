package wire

import "strings"

// Plain is the only supported SASL mechanism (RFC 4616).
const Plain = "PLAIN"

// ParsePlain parses a SASL PLAIN message: authorization identity, user and password, separated by NUL. The identity
// must be empty or equal to the user, and the user and password must not be empty.
func ParsePlain(message string) (user, password string, ok bool) {
	parts := strings.Split(message, "\x00")
	if len(parts) != 3 {
		return "", "", false
	}

	identity := parts[0]
	user = parts[1]
	password = parts[2]
	if identity != "" && identity != user {
		return "", "", false
	}

	return user, password, user != "" && password != ""
}

// ParseToken parses the body of the `set` with which text clients authenticate: the user, a space and the password,
// which may contain spaces.
func ParseToken(body string) (user, password string, ok bool) {
	user, password, _ = strings.Cut(body, " ")
	return user, password, user != "" && password != ""
}
