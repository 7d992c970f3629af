package main

import (
	"os"
	"regexp"
	"strings"
	"unsafe"
)

// urlLogin matches an argument that is a URL with a login, or a flag with such a value. Its group is the password.
var urlLogin = regexp.MustCompile(`^(?:--?[\w-]+=)?(?:[\w+]+://)?[^:/@]*:([^/?]+)@`)

// passwordOption matches an option such as sslpassword in a database's URL. Its group is the password.
var passwordOption = regexp.MustCompile(`[?&]\w*password=([^&]+)`)

// maskArguments replaces the password of each URL on the command line with asterisks, in what ps shows to the machine's
// other users. os.Args keeps its values.
func maskArguments() {
	for i, original := range os.Args {
		matches := append(urlLogin.FindAllStringSubmatchIndex(original, -1), passwordOption.FindAllStringSubmatchIndex(original, -1)...)
		if matches == nil {
			continue
		}

		// The runtime does not copy the arguments, so these strings are the memory that the kernel shows.
		os.Args[i] = strings.Clone(original)
		shown := unsafe.Slice(unsafe.StringData(original), len(original))
		for _, match := range matches {
			copy(shown[match[2]:], strings.Repeat("*", match[3]-match[2]))
		}
	}
}
