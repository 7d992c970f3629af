package jobinfo

import (
	"bytes"
	"slices"
)

// AppendClass appends the class that Describe reports for a body, or nothing. It is meant for every delivery: it parses
// only payloads that differ from their framework's usual layout, and otherwise does not allocate.
func AppendClass(dst, body []byte) []byte {
	head := body[:min(len(body), MaxInput)]
	extended := appendClass(dst, head)
	found := len(extended) != len(dst)
	if found || !classMayComeLate(body) {
		return extended
	}

	longerHead := body[:min(len(body), maxLateClass)]
	return appendClass(dst, longerHead)
}

// appendClass appends the class of the job in body, if any, to dst. It tries a fast scan first, and then a full parse.
func appendClass(dst, body []byte) []byte {
	if extended, framework := scanClass(dst, body); framework != "" {
		return extended
	}

	if job := recognize(body); job != nil {
		return append(dst, printableName(job.class)...)
	}
	return dst
}

// scanClass finds a job's class without parsing its payload, and appends it to dst. It handles only each framework's
// usual layout and ASCII names. For any other payload, framework is "".
func scanClass(dst, body []byte) (class []byte, framework string) {
	// PHP's class names contain backslashes, as in App\Job, which the payload escapes.
	scan := scanner{rest: body, class: dst, escapedBackslash: `\\`}
	matched := false

	switch {
	case scan.consume(`{"job_class":"`):
		framework = "ActiveJob"
		matched = scan.scanActiveJobClass()

	case scan.consume(`{"uuid":"`):
		// {"uuid":"…","displayName":"CLASS","job":"…
		framework = "Laravel"
		matched = scan.skipPast(`"`) && scan.consume(`,"displayName":"`) && scan.appendClassUntil(`","job":"`)

	case scan.consume(`{"headers": `), scan.consume(`{"body": "`): // as clients/python and as kombu write it
		framework = "Celery"
		matched = scan.scanCeleryClass()

	case scan.consume(`{"headers":{"type":"`):
		// {"headers":{"type":"CLASS",…"Content-Type":"…"},"body":…
		const bodyOrBase64Key = `},"b`
		framework = "Symfony"
		matched = scan.appendClassUntil(`"`) && scan.skipPast(`Content-Type":"`) && scan.skipPast(bodyOrBase64Key)

	case scan.consume(envelopePrefix):
		// Serialized PHP with escaped quotes: …Envelope\0message\";O:5:\"CLASS\":…
		framework = "Symfony"
		matched = scan.scanEnvelopeClass(`Envelope\0message\";O:`, `\":`)

	case scan.consume(signedEnvelopePrefix):
		// A signed message has that serialized PHP in a JSON string, which escapes each backslash and quote again.
		scan.escapedBackslash = `\\\\`
		framework = "Symfony"
		matched = scan.scanEnvelopeClass(`Envelope\\0message\\\";O:`, `\\\":`)

	default:
		framework = kindFramework
		matched = scan.scanKind()
	}

	nameLen := len(scan.class) - len(dst)
	if !matched || nameLen > maxName {
		return dst, ""
	}
	return scan.class, framework
}

// scanEnvelopeClass reads the class of the object that follows messageKey in a serialized Symfony envelope.
func (s *scanner) scanEnvelopeClass(messageKey, nameEnd string) bool {
	// The object continues with the length of its class's name, as in 3:"Job":1:{ before escaping.
	atName := s.skipPast(messageKey) && s.skipPast(`"`)
	if !atName {
		return false
	}

	hasClass := s.appendClassUntil(nameEnd) && s.skipPast(`{`)
	if !hasClass {
		return false
	}

	// If a stamp or the message holds another envelope, the class may be that one's.
	hasSecondEnvelope := s.skipPast(messageKey)
	return !hasSecondEnvelope
}

// scanner consumes a body. Its methods report whether they found what they expect.
type scanner struct {
	rest, class      []byte
	escapedBackslash string // as the body escapes it
}

// scanActiveJobClass appends an ActiveJob's class to s.class, and returns false if the payload does not have the usual
// layout. The caller has consumed the payload through `"job_class":"`. A mail job is named after its mailer and method:
//
//	{"job_class":"SyncJob","job_id":"…"                                                    SyncJob
//	{"job_class":"MailJob","job_id":"…","arguments":["UserMailer","welcome","deliver_now"  UserMailer#welcome
func (s *scanner) scanActiveJobClass() bool {
	classStart := len(s.class)
	if !s.appendClassUntil(`","job_id":"`) {
		return false
	}

	// Rails' mail jobs are known by their class. An application's own have "deliver_now" as their third argument.
	class := s.class[classStart:]
	isRailsMailJob := slices.ContainsFunc(mailJobs, func(job string) bool { return job == string(class) })
	mayBeMailJob := isRailsMailJob || mayContainDeliverNow(s.rest)
	if !mayBeMailJob {
		return true
	}

	// Drop the class that was just appended, and append Mailer#method instead.
	s.class = s.class[:classStart]
	if !s.scanMailerMethod() {
		return false
	}

	// If this is not a mail job after all, false makes the callers discard s.class and rely on a full parse.
	return isRailsMailJob || s.consume(`,"deliver_now"`) || s.consume(`,"deliver_now!"`)
}

// mayContainDeliverNow returns false if text does not contain "deliver_now". It looks only for the end of that word,
// which is faster to find because v is rare.
func mayContainDeliverNow(text []byte) bool { return bytes.Contains(text, []byte("ver_now")) }

// scanMailerMethod appends a mail job's class, Mailer#method, from its first two arguments, as in
// `"arguments":["UserMailer","welcome"`. It reports whether it found both.
func (s *scanner) scanMailerMethod() bool {
	atFirstArgument := s.skipPast(`arguments":`) && s.consume(`["`)
	hasMailer := atFirstArgument && s.appendClassUntil(`","`)
	s.class = append(s.class, '#')
	return hasMailer && s.appendClassUntil(`"`)
}

// scanCeleryClass appends to s.class the NAME in `{"lang": "py", "task": "NAME", "id": "…", "shadow": null`, or the
// shadow, a display name, if one is set. It returns false for any other layout.
func (s *scanner) scanCeleryClass() bool {
	withoutClass := s.class
	if !s.skipPast(`{"lang": "py", "task": "`) || !s.appendClassUntil(`"`) {
		return false
	}

	hasID := s.consume(`, "id": "`) && s.skipPast(`"`)
	hasShadow := hasID && s.consume(`, "shadow": "`)
	if hasShadow {
		s.class = withoutClass
		if !s.appendClassUntil(`"`) {
			return false
		}
	}

	return s.skipPast(`gsrepr": "`) // the name counts only if the header argsrepr or kwargsrepr follows
}

// consume advances past prefix if the input continues with it, and reports whether it did.
func (s *scanner) consume(prefix string) bool {
	if len(s.rest) < len(prefix) || string(s.rest[:len(prefix)]) != prefix {
		return false
	}

	s.rest = s.rest[len(prefix):]
	return true
}

// skipPast advances past the next occurrence of text. If there is none, it consumes all input.
func (s *scanner) skipPast(text string) (ok bool) {
	_, s.rest, ok = bytes.Cut(s.rest, []byte(text))
	return ok
}

// appendClassUntil appends a non-empty run of printable ASCII to s.class, and then consumes end, which must follow. The
// only escape that it decodes is that of a backslash.
func (s *scanner) appendClassUntil(end string) bool {
	class := s.class
	maxEncodedLen := len(s.escapedBackslash) * maxName // if every byte of the name is a backslash
	rest := s.rest[:min(len(s.rest), maxEncodedLen)]

	offset := 0
	for ; offset < len(rest); offset++ {
		char := rest[offset]
		isPlainByte := doubleQuotedBytes[char] // printable ASCII other than " and \
		if !isPlainByte {
			isEscapedBackslash := char == '\\' && bytes.HasPrefix(rest[offset:], []byte(s.escapedBackslash))
			if !isEscapedBackslash {
				break
			}
			offset += len(s.escapedBackslash) - 1 // the loop skips the escape's last byte
		}
		class = append(class, char)
	}

	s.class = class
	s.rest = s.rest[offset:]
	return offset > 0 && s.consume(end)
}
