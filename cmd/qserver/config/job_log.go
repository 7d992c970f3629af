package config

import (
	"errors"
	"fmt"
	"strings"
	"unicode"

	"qserver/internal/joblog"
	"qserver/internal/value"
)

func (c *Config) setJobLog(text string) error {
	if text == "off" || text == "0" {
		c.JobLog = 0
	} else if err := value.Size(&c.JobLog, joblog.MinSize, joblog.MaxSize)(text); err != nil {
		return fmt.Errorf("%w, or off", err)
	}
	return nil
}

func (c *Config) setJobLogMask(text string) error {
	var names []string
	for name := range strings.SplitSeq(text, ",") {
		name = strings.TrimSpace(name)
		if !strings.ContainsFunc(name, unicode.IsLetter) || strings.ContainsAny(name, " *;|") {
			return errors.New("expected names without wildcards, separated by commas, such as iban,card_number")
		}
		names = append(names, name)
	}
	c.JobLogMask = names
	return nil
}
