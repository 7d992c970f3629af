package jobinfo

import (
	"bytes"
	"encoding/base64"
)

// envelopePrefix starts the output of Symfony's PhpSerializer. Its length is a multiple of 3, so its base64 form is a prefix too.
const envelopePrefix = `O:36:\"Symfony\\Component\\Messenger\\Envelope\"`

// signedEnvelopePrefix starts the same output if SigningSerializer has added its headers.
const signedEnvelopePrefix = `{"headers":{"Body-Sign":"`

const errorStamp = `Symfony\Component\Messenger\Stamp\ErrorDetailsStamp`

var base64EnvelopePrefix = base64.StdEncoding.AppendEncode(nil, []byte(envelopePrefix))

// stripSlashes removes the escapes that PHP's addslashes() adds: \" becomes ", and \0 becomes a NUL byte.
func stripSlashes(escaped []byte) string {
	unescaped := make([]byte, 0, 2048) // on the stack
	for i := 0; i < len(escaped); i++ {
		char := escaped[i]
		if char == '\\' && i+1 < len(escaped) {
			i++
			char = escaped[i]
			if char == '0' {
				char = 0
			}
		}
		unescaped = append(unescaped, char)
	}

	return string(unescaped)
}

// recognizeSymfonyPHP returns the job in a Symfony Messenger envelope in serialized PHP, or nil if it finds none. The
// envelope is escaped with addslashes() and, unless it is UTF-8, base64-encoded.
func recognizeSymfonyPHP(body []byte) *parsedJob {
	if bytes.HasPrefix(body, base64EnvelopePrefix) {
		body, _ = base64.StdEncoding.AppendDecode(nil, body) // up to the first error
	}
	if !bytes.HasPrefix(body, []byte(envelopePrefix)) {
		return nil
	}

	envelope := parsePHP(stripSlashes(body))
	message := envelope.get("message")
	if message == nil || message.is(kindString) {
		return nil
	}

	errorStamps := envelope.get("stamps", errorStamp) // left by earlier attempts
	return &parsedJob{
		framework: "Symfony",
		class:     message.text,
		arguments: append(lastError(errorStamps), message.fields...),
		truncated: message.truncated,
	}
}

// recognizeSymfonyJSON returns the job in a Symfony Messenger payload, or nil if it finds none. The transport in
// clients/php writes `{"headers":{"type":CLASS,"Content-Type":…},"body":…}`, or has "base64" in place of "body".
func recognizeSymfonyJSON(payload *node) *parsedJob {
	job := &parsedJob{framework: "Symfony", class: payload.get("headers", "type").strIfComplete()}
	contentType := payload.get("headers", "Content-Type").str()
	body := payload.get("body")
	if encoded := payload.get("base64"); encoded != nil {
		body = &node{kind: kindString, text: decodeBase64(encoded.str()), truncated: encoded.truncated}
	}

	// Headers without a Content-Type hold the signature of a message whose body is serialized PHP.
	isSignedPHP := contentType == "" && payload.get("headers") != nil
	if isSignedPHP {
		return recognizeSymfonyPHP([]byte(body.str()))
	}

	hasHeaders := job.class != "" && contentType != ""
	mayHaveBody := body.is(kindString) || payload.truncated // the body may be in the part that was cut off
	if !hasHeaders || !mayHaveBody {
		return nil
	}

	if contentType == "application/json" {
		body = parseJSON(body.str())
	}

	// A retried message carries its earlier errors in a header. Show the last one before the arguments.
	errorHeader := payload.get("headers", "X-Message-Stamp-"+errorStamp)
	stamps := parseJSON(errorHeader.str())
	job.arguments = append(lastError(stamps), body.arguments()...)
	job.truncated = body.missingOrTruncated()
	return job
}

// lastError returns a pseudo-argument that shows the last of a message's error stamps, or nil if it has none. The
// parentheses in its name keep it distinct from the message's properties.
func lastError(stamps *node) []field {
	all := stamps.members()
	if len(all) == 0 {
		return nil
	}

	last := all[len(all)-1].value
	description := last.get("exceptionClass").str() + ": " + last.get("exceptionMessage").str()
	return []field{{name: "(last error)", value: &node{text: description}}}
}
