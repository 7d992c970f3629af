package main

import (
	"os"
	"regexp"
	"strings"
	"unsafe"
)

// passwordPatterns match an argument that is a URL, or a flag with such a value. The group of each is a password.
var passwordPatterns = []*regexp.Regexp{
	regexp.MustCompile(`^(?:--?[\w-]+=)?(?:[\w+]+://)?[^:/]*:([^/?]+)@`),
	regexp.MustCompile(`^(?:--?[\w-]+=)?(?:mysql://)?[^:]*:(.+)@(?:tcp|unix)\(`), // Go's MySQL driver escapes nothing
	regexp.MustCompile(`[?&]\w*password=([^&]+)`),                                // also sslpassword
}

// maskArguments replaces the password of each URL on the command line with asterisks, in what ps shows to the machine's
// other users. os.Args keeps its values.
func maskArguments() {
	for i, original := range os.Args {
		var matches [][]int
		for _, pattern := range passwordPatterns {
			matches = append(matches, pattern.FindAllStringSubmatchIndex(original, -1)...)
		}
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
