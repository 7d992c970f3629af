package config

import (
	"errors"
	"fmt"
	"strings"
	"unicode"

	"qserver/internal/value"
	"qserver/jobs/joblog"
)

// setJobLog parses -job-log: the disk space that the job log may use, or "off".
func (c *Config) setJobLog(text string) error {
	if text == "off" || text == "0" {
		c.JobLog = 0
		return nil
	}

	setSize := value.Size(&c.JobLog, joblog.MinSize, joblog.MaxSize)
	if err := setSize(text); err != nil {
		return fmt.Errorf("%w, or off", err)
	}
	return nil
}

// setJobLogMask parses -job-log-mask: the comma-separated names whose values the job log hides.
func (c *Config) setJobLogMask(text string) error {
	var names []string
	for name := range strings.SplitSeq(text, ",") {
		name = strings.TrimSpace(name)
		hasLetter := strings.ContainsFunc(name, unicode.IsLetter)
		hasWildcardOrSeparator := strings.ContainsAny(name, " *;|")
		if !hasLetter || hasWildcardOrSeparator {
			return errors.New("expected names without wildcards, separated by commas, such as iban,card_number")
		}
		names = append(names, name)
	}

	c.JobLogMask = names
	return nil
}
