package qserver

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	maxKey      = 250
	maxLine     = 8<<10 - len("\r\n")
	maxRelative = 30 * 24 * time.Hour // the longest lease, and the longest TTL that is sent in seconds
	maxDelay    = 10 * 365 * 24 * time.Hour
)

// The verbs of memcached's meta protocol.
const (
	verbGet        = "mg"
	verbSet        = "ms"
	verbDelete     = "md"
	verbArithmetic = "ma"
	verbDebug      = "me"
)

// The codes with which its responses start.
const (
	codeOK        = "HD"
	codeValue     = "VA" // a body follows
	codeMiss      = "EN"
	codeExists    = "EX"
	codeNotStored = "NS"
	codeNotFound  = "NF"
	codeDebug     = "ME"
)

// noFlags stands for the meta flags of a request that has none.
const noFlags = ""

// request is a command of memcached's meta protocol.
type request struct {
	line    string
	body    []byte
	hasBody bool
}

// newRequest validates and formats a command of memcached's meta protocol. It adds the URL's prefix to the queue's
// name. Only the verb "ms" has a body. With the flag "c", two options and a body of 5 bytes, the line is:
//
//	ms mail 5 c Ldedup=a1,pri=3
func (c *config) newRequest(verb, queue, flags string, body []byte, options ...string) (request, error) {
	queue, err := c.storedName(queue)
	if err != nil {
		return request{}, err
	}

	key, flagOptions, err := keyWithOptions(queue, options)
	if err != nil {
		return request{}, err
	}

	req := request{line: verb + " " + key, body: body, hasBody: verb == verbSet}
	if req.hasBody {
		req.line += " " + strconv.Itoa(len(body))
	}
	if flags != "" {
		req.line += " " + flags
	}
	if len(flagOptions) > 0 {
		req.line += " L" + strings.Join(flagOptions, ",")
	}

	if len(req.line) > maxLine {
		return request{}, invalid("the command with its names and options exceeds %d bytes", maxLine)
	}
	return req, nil
}

// keyWithOptions validates options, and divides them between the queue's key and the flag L. The flag can hold longer
// options than the key, but splits them at commas. So the options up to the last one with a comma go in the key.
func keyWithOptions(queue string, options []string) (key string, flagOptions []string, err error) {
	optionsInKey := 0
	for i, option := range options {
		if strings.ContainsFunc(option, isSeparator) {
			return "", nil, invalid("%q contains a slash, space or control character", option)
		}
		if strings.Contains(option, ",") {
			optionsInKey = i + 1
		}
	}

	keyParts := slices.Concat([]string{queue}, options[:optionsInKey])
	key = strings.Join(keyParts, "/")
	if len(key) > maxKey {
		return "", nil, invalid("names and options that contain commas are limited to %d bytes in total", maxKey)
	}
	return key, options[optionsInKey:], nil
}

// storedName validates a queue's name, and returns its name on the server, which starts with the URL's prefix.
func (c *config) storedName(queue string) (string, error) {
	if err := checkQueue(queue); err != nil {
		return queue, err
	}
	if c.prefix == "" {
		return queue, nil
	}

	// The server reads {mail} as mail, but not after a prefix.
	inBraces := strings.HasPrefix(queue, "{") && strings.HasSuffix(queue, "}")
	if inBraces && queue != "{}" {
		queue = queue[1 : len(queue)-1]
	}

	if room := maxKey - len(c.prefix); len(queue) > room {
		return "", invalid("queue name %q: expected at most %d bytes after the prefix %s", queue, room, c.prefix)
	}
	return c.prefix + queue, nil
}

// checkQueue returns an error unless name is a valid queue name.
func checkQueue(name string) error {
	validLength := len(name) >= 1 && len(name) <= maxKey
	if !validLength || strings.ContainsFunc(name, isSeparator) {
		return invalid("queue name %q must be 1 to %d bytes without slashes, spaces or control characters",
			name, maxKey)
	}
	return nil
}

// isSeparator reports whether char is a slash, space or control character, which no queue name or option may contain.
func isSeparator(char rune) bool {
	isSpaceOrControl := char <= ' ' || char == 0x7f
	return isSpaceOrControl || char == '/'
}

// roundUp converts a duration to whole units, rounding up: 1.2 s is 2 seconds. A negative duration is 0.
func roundUp(duration, unit time.Duration) int64 {
	if duration <= 0 {
		return 0
	}
	return int64((duration-1)/unit) + 1
}

// durationOption formats an option such as "delay=1500ms". It rounds the duration up to milliseconds.
func durationOption(name string, duration time.Duration) string {
	return fmt.Sprintf("%s=%dms", name, roundUp(duration, time.Millisecond))
}
