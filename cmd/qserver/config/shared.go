package config

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"qserver/internal/value"
	"qserver/jobs/jobinfo"
)

// Shared returns the settings on which the nodes of a cluster should agree, by flag. Equal values have the same
// spelling, which no release may change, because nodes of different releases compare them.
//
// A setting is shared if it decides what happens to a job or a client, so that a failover would change the service. It
// is a node's own if it names a file or an address, fits the server to its machine, or has no effect in a cluster.
// TestEveryFlagIsSharedOrOwn lists those.
func (c *Config) Shared() map[string]string {
	shared := map[string]string{
		"tls-ports":       c.tlsPortsText(),
		"sync":            c.SyncText(),
		"max-format":      strconv.Itoa(c.MaxFormat),
		"job-log":         "off",
		"max-item-size":   value.FormatSize(c.MaxItemSize),
		"max-held":        strconv.Itoa(c.MaxHeld),
		"idle-timeout":    value.FormatDuration(c.IdleTimeout),
		"wait":            value.FormatDuration(c.Wait),
		"get":             c.Get,
		"plain-acks":      c.PlainAcks,
		"key-options":     onOrOff(c.KeyOptions),
		"ttl":             onOrOff(c.TTL),
		"allow-flush-all": onOrOff(c.AllowFlushAll),
		"cluster-timeout": "unset",
		"cluster-wait":    value.FormatDuration(c.ClusterWait),
	}

	if timeout := c.ExplicitClusterTimeout(); timeout > 0 {
		shared["cluster-timeout"] = value.FormatDuration(timeout)
	}
	if c.JobLog > 0 { // otherwise its options have no effect
		shared["job-log"] = value.FormatSize(c.JobLog)
		shared["job-log-age"] = value.FormatDuration(c.JobLogAge)
		shared["job-log-mask"] = c.jobLogMaskText()
	}
	return shared
}

// SharedDefaults returns what Shared does for a server that is given no settings.
func SharedDefaults() map[string]string {
	defaults, _ := newLoader() // it has already succeeded for the caller's Config
	return defaults.config.Shared()
}

// tlsPortsText returns the ports that accept only TLS: listen, admin, both or none.
func (c *Config) tlsPortsText() string {
	switch {
	case !c.hasCertificate():
		return "none"
	case !c.AdminTLSOnly():
		return "listen"
	}
	return c.TLSPorts
}

// jobLogMaskText returns the names in -job-log-mask as they are matched, sorted and without duplicates.
func (c *Config) jobLogMaskText() string {
	var names []string
	for _, name := range c.JobLogMask {
		names = append(names, jobinfo.FoldName(name))
	}

	slices.Sort(names)
	return cmp.Or(strings.Join(slices.Compact(names), ","), "empty")
}

func onOrOff(enabled bool) string {
	if enabled {
		return "on"
	}
	return "off"
}
