package cron

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"qserver/internal/value"
)

var aliases = map[string]string{"@midnight": "@daily", "@annually": "@yearly", "@every": "every"}

// wholeSteps has, by field, the steps that span the whole field and so select only its first value. The library refuses them.
var wholeSteps = [...]map[string]string{
	0: {"*/60": "0", "0/60": "0", "0-59/60": "0"},
	1: {"*/24": "0", "0/24": "0", "0-23/24": "0"},
	3: {"*/12": "1", "1/12": "1", "1-12/12": "1"},
}

// respell rewrites the spellings of other schedulers into the forms that parse reads. For example,
// "CRON_TZ=utc */60 9 * * *" becomes "0 9 * * * UTC". It may modify words.
func respell(words []string) ([]string, error) {
	zone, words, hasZone := cutZoneVariable(words)
	if len(words) == 0 {
		return nil, errForm
	}

	words, err := respellKeyword(words)
	if err != nil {
		return nil, err
	}

	if words[0] == "every" || words[0] == "at" {
		if hasZone {
			return nil, errors.New("an interval or a single time takes no time zone")
		}
		return words, nil
	}

	zoneAt := 1 // the index of the optional time zone, which follows the short form or the five fields
	if shortForms[words[0]] == "" {
		if err := respellFields(words); err != nil {
			return nil, err
		}
		zoneAt = 5
	}

	if hasZone {
		if zone == "" || len(words) > zoneAt {
			return nil, errors.New("write exactly one time zone, in CRON_TZ= or after the fields")
		}
		words = append(words, zone)
	}

	if len(words) > zoneAt {
		words[zoneAt] = respellZone(words[zoneAt])
	}
	return words, nil
}

// respellFields checks that words starts with exactly five fields, and replaces each step that spans its whole field,
// such as "*/60", by the one value that it selects.
func respellFields(words []string) error {
	const fieldCount = 5
	if len(words) < fieldCount {
		return errForm
	}
	if len(words) > fieldCount && resemblesField(words[fieldCount]) {
		return errors.New("it has more than five fields, and seconds and years are not supported: " +
			"write 'MINUTE HOUR DAY MONTH WEEKDAY [ZONE]' or 'every 30s'")
	}

	for i, steps := range wholeSteps {
		if single, ok := steps[words[i]]; ok {
			words[i] = single
		}
	}
	return nil
}

// respellZone returns UTC and GMT in upper case, and other zones unchanged.
func respellZone(zone string) string {
	if name := value.Word(zone); name == "utc" || name == "gmt" {
		return strings.ToUpper(zone)
	}
	return zone
}

// respellKeyword normalizes a line that starts with "every", "at" or a short form. It may modify words.
func respellKeyword(words []string) ([]string, error) {
	keyword := value.Word(words[0])
	if canonical, ok := aliases[keyword]; ok {
		keyword = canonical
	}

	if keyword == "every" {
		return respellEvery(words[1:])
	}

	if keyword == "at" || shortForms[keyword] != "" {
		words[0] = keyword
	}
	return words, nil
}

// cutZoneVariable removes a leading CRON_TZ=ZONE or TZ=ZONE.
func cutZoneVariable(words []string) (zone string, rest []string, found bool) {
	if len(words) == 0 {
		return "", words, false
	}

	name, zone, _ := strings.Cut(words[0], "=")
	name = value.Word(name)
	if name != "cron_tz" && name != "tz" {
		return "", words, false
	}

	return strings.Trim(zone, `"'`), words[1:], true
}

// resemblesField reports whether the word in the place of the time zone is a weekday or a year.
func resemblesField(word string) bool {
	_, err := parser.Parse("* * * * " + word)
	isWeekday := err == nil && word[0] != '+'
	return isWeekday || strings.ContainsAny(word[:1], "*?0123456789")
}

// respellEvery takes the words after "every", and returns the words of an equivalent schedule that parse can read.
// Keywords may be in any case.
func respellEvery(words []string) ([]string, error) {
	// "every day at 03:15" becomes "15 3 * * *".
	if len(words) > 2 && value.Word(words[1]) == "at" {
		return respellEveryAt(value.Word(words[0]), words[2:])
	}

	// A duration in Go's syntax, as in "every 90m", keeps its spelling.
	text := strings.Join(words, " ")
	if _, err := time.ParseDuration(text); err == nil {
		return []string{"every", text}, nil
	}

	// Other periods are converted to that syntax: "every 1d" becomes "every 24h".
	interval, err := value.ParsePeriod(text)
	if err != nil {
		return nil, intervalError(text)
	}
	return []string{"every", value.FormatDuration(interval)}, nil
}

// respellEveryAt converts "every PERIOD at …" to five fields. Further words, such as a time zone, follow them.
func respellEveryAt(period string, at []string) ([]string, error) {
	// "every hour at minute 7" becomes "7 * * * *".
	namesMinute := len(at) > 1 && value.Word(at[0]) == "minute"
	if period == "hour" && namesMinute {
		fields := []string{at[1], "*", "*", "*", "*"}
		return append(fields, at[2:]...), nil
	}

	// "every monday at 18:00" becomes "0 18 * * MON".
	weekdays := map[string]string{"day": "*", "weekday": "MON-FRI"}
	for day := time.Sunday; day <= time.Saturday; day++ {
		name := day.String()
		weekdays[value.Word(name)] = strings.ToUpper(name[:3])
	}

	clock, err := time.Parse("15:04", at[0])
	if err != nil || weekdays[period] == "" {
		return nil, errors.New("write 'every hour at minute 7', 'every day at 03:15' or 'every monday at 18:00', " +
			"with a 24-hour clock")
	}

	fields := []string{strconv.Itoa(clock.Minute()), strconv.Itoa(clock.Hour()), "*", "*", weekdays[period]}
	return append(fields, at[1:]...), nil
}

func intervalError(text string) error {
	return fmt.Errorf("write an interval of 1s or more, like 10m or 1h30m, not %q", text)
}

// ianaName matches the form of the names in the time zone database.
var ianaName = regexp.MustCompile(`^[A-Z][\w+-]*(/[A-Z][\w+-]*)*$`)

// CheckZone returns an error unless the time zone is named like an IANA zone, such as Europe/Berlin. Other files in a
// machine's zoneinfo directory, such as localtime, can differ or be missing on the next master.
//
// Call it for new schedules. Parse accepts those zones, because stored schedules may have them.
func (s Spec) CheckZone() error {
	if name := s.Zone().String(); !ianaName.MatchString(name) {
		return fmt.Errorf("the time zone %q depends on the server's machine: write one like Europe/Berlin", name)
	}
	return nil
}
