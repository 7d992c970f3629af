package errorclass

import (
	"bytes"
	"slices"
	"strings"
)

// HTTP and SMTP status codes distinguish errors, so Of keeps them while it masks other numbers.

// statusCodes are the failure codes in common use. Keeping only these limits the harm when an id is mistaken for one.
const statusCodes = "301 302 303 304 307 308 400 401 402 403 404 405 406 407 408 409 410 411 412 413 414 415 416 417 418 421 422 423 424 425 426 " +
	"428 429 431 432 450 451 452 454 455 499 500 501 502 503 504 505 507 508 511 520 521 522 523 524 525 526 529 530 534 535 550 551 552 553 554 555 556"

var (
	statusLabels = []string{"status", "code", "statuscode", "error", "response", "returned", "responded", "replied", "said"}
	units        = []string{"ns", "us", "ms", "s", "sec", "secs", "seconds", "milliseconds", "min", "minutes", "kb", "mb", "kib", "mib", "bytes",
		"rows", "items", "records", "times", "of"}
)

const (
	statusLen   = 3
	punctuation = " \t:=,(['\""
)

// isStatusCode reports whether rest, the remainder of an error message, begins with an HTTP or SMTP status code. before
// is the text that precedes it, with its numbers masked. For example, 404 is a status code in "HTTP 404", but not in
// "user 404".
func isStatusCode(before, rest []byte) bool {
	isThreeDigits := prefixLen(rest, isDigit) == statusLen && prefixLen(rest, isAlnum) == statusLen
	if !isThreeDigits || !strings.Contains(statusCodes, string(rest[:statusLen])) {
		return false
	}

	// Reject a part of a longer number ("500.25", "404-1234") and a quantity ("500 ms"). Digits may follow only as a
	// separate word or as an enhanced SMTP code ("550-5.1.1").
	after := rest[statusLen:]
	nextWords := bytes.TrimLeft(after, " -")
	hasSMTPCode := startsWithEnhancedCode(nextWords, rest[0])
	numberContinues := len(after) > 1 && after[0] != ' ' && isDigit(after[1])
	if numberContinues && !hasSMTPCode {
		return false
	}
	if startsWithUnit(nextWords) {
		return false
	}

	return hasSMTPCode || contextSuggestsStatus(before, nextWords)
}

// startsWithEnhancedCode reports whether text begins like the enhanced SMTP code "5.1.1", with class as its first
// digit.
func startsWithEnhancedCode(text []byte, class byte) bool {
	if len(text) < len("5.1.") {
		return false
	}

	hasDots := text[1] == '.' && text[3] == '.'
	return text[0] == class && hasDots
}

// startsWithUnit reports whether the first word of text is a unit, such as "ms".
func startsWithUnit(text []byte) bool {
	wordLen := prefixLen(text, isAlnum)
	word := strings.ToLower(string(text[:wordLen]))
	return slices.Contains(units, word)
}

// contextSuggestsStatus reports whether the text before and after a number marks it as a status code.
func contextSuggestsStatus(before, nextWords []byte) bool {
	trimmed := bytes.TrimRight(before, punctuation)
	separator := before[len(trimmed):]

	// Accept a code that starts the line, or follows a word such as "status" or "HTTP".
	leadingText := strings.ToLower(string(trimmed))
	prevWord := trailingLetters(leadingText)
	if leadingText == "" || slices.Contains(statusLabels, prevWord) || namesProtocol(prevWord) {
		return true
	}

	// Reject what looks like an ID, as in "user 404" or "order_id: 404".
	startsPhrase := bytes.ContainsAny(separator, ":(['\"")
	followsWord := prevWord != "" && !startsPhrase
	if followsWord || strings.HasSuffix(prevWord, "id") {
		return false
	}

	// Any other number needs a reason phrase ("503 Service Unavailable"), or a protocol's name earlier in the line.
	hasReason := len(nextWords) > 0 && 'A' <= nextWords[0] && nextWords[0] <= 'Z'
	followsSpace := bytes.IndexByte(separator, ' ') >= 0 // unlike the port in "http://host:500"
	followsProtocol := followsSpace && namesProtocol(leadingText)
	return len(separator) > 0 && (hasReason || followsProtocol)
}

// trailingLetters returns the lowercase ASCII letters at the end of text.
func trailingLetters(text string) string {
	rest := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	return text[len(rest):]
}

// namesProtocol reports whether the lowercase text mentions a protocol that has status codes.
func namesProtocol(text string) bool {
	return strings.Contains(text, "http") || strings.Contains(text, "smtp")
}

// MaskStatusCodes masks the status codes in a group's text. The result names the group that earlier releases gave the
// same errors.
func MaskStatusCodes(text []byte) []byte { return appendMasked(nil, text) }
