package config

import (
	"fmt"

	"qserver/storage/settings"
)

const (
	minMemory = 8 * mib

	// processMemory is the part of a container's limit that is left to code, the runtime and the page cache.
	processMemory = 32 * mib

	// itemCopies is how many times its size a message may take while it is received, replicated and checkpointed.
	itemCopies = 7
)

// fitMemory lowers the memory settings that no flag, variable or file gave, so that the server fits into ContainerMemory.
// It never raises a default: more memory does not make small messages faster.
func (l *loader) fitMemory() {
	c := l.c
	limit := c.ContainerMemory
	share := func(n int64) int64 { return max(mib, (limit-processMemory)/n/mib*mib) }
	lower := func(name string, size *int64, most int64) {
		if !l.given(name) && *size > most {
			*size = most
			l.settings[name] = setting{settings.FormatSize(most), "container memory limit"}
		}
	}
	lower("memory", &c.Memory, max(minMemory, share(4)))
	lower("max-item-size", &c.MaxItemSize, share(itemCopies))
	lower("body-memory", &c.BodyMemory, max(c.MaxItemSize, share(4)))
	c.Notes = append(c.Notes, fmt.Sprintf("container memory limit is %s: using -memory %s -body-memory %s -max-item-size %s", RoundSize(limit),
		settings.FormatSize(c.Memory), settings.FormatSize(c.BodyMemory), settings.FormatSize(c.MaxItemSize)))
}
