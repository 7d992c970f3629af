package config

import (
	"fmt"

	"qserver/internal/joblog"
	"qserver/internal/value"
)

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30
	tib = 1 << 40
)

func (c *Config) setJobLog(text string) error {
	if text == "off" || text == "0" {
		c.JobLog = 0
	} else if err := value.Size(&c.JobLog, joblog.MinSize, joblog.MaxSize)(text); err != nil {
		return fmt.Errorf("%w, or off", err)
	}
	return nil
}

// RoundSize writes n bytes for people, rounded: 812 B, 3.4 MiB.
func RoundSize(n int64) string { return value.RoundSize(n) }
