package config

import (
	"fmt"
	"strings"

	"qserver/internal/value"
	"qserver/storage/settings"
)

const (
	minMemory = 8 * mib

	// processMemory is the part of a container's limit that is left to code, the runtime and the page cache.
	processMemory = 32 * mib

	// copiesPerMessage is how many times its size a message may take while it is received, replicated and checkpointed.
	copiesPerMessage = 7
)

// fitMemory lowers the memory settings that no flag, variable or file gave, so that the server fits into
// ContainerMemory. It never raises a default: more memory does not make small messages faster.
func (l *loader) fitMemory() {
	config := l.config
	limit := config.ContainerMemory
	quarter := containerShare(limit, 4)
	largestMessage := containerShare(limit, copiesPerMessage)

	lower := func(name string, size *int64, maxSize int64) {
		if !l.isExplicit(name) && *size > maxSize {
			*size = maxSize
			text := settings.FormatSize(maxSize)
			l.settings[name] = setting{text: text, source: "container memory limit"}
		}
	}
	lower("memory", &config.Memory, max(minMemory, quarter))
	lower("max-item-size", &config.MaxItemSize, largestMessage)
	lower("body-memory", &config.BodyMemory, max(config.MaxItemSize, quarter))

	note := fmt.Sprintf("container memory limit is %s: using -memory %s -body-memory %s -max-item-size %s",
		value.RoundSize(limit),
		settings.FormatSize(config.Memory),
		settings.FormatSize(config.BodyMemory),
		settings.FormatSize(config.MaxItemSize))
	config.Notes = append(config.Notes, note)
}

// MemoryWarning explains why the server can outgrow its container with these settings, or returns "".
func (c *Config) MemoryWarning() string {
	if c.ContainerMemory == 0 {
		return ""
	}

	// By default, -memory and -body-memory each get up to a quarter of the memory that the container leaves for data.
	// Either may be raised to half, since the two are rarely full at once.
	half := containerShare(c.ContainerMemory, 2)

	// A message is held in several copies while it is received, replicated and checkpointed, and all of them must fit.
	largestMessage := containerShare(c.ContainerMemory, copiesPerMessage)

	limits := []struct {
		flag          string
		size, maxSize int64
	}{
		{flag: "memory", size: c.Memory, maxSize: max(minMemory, half)},
		{flag: "body-memory", size: c.BodyMemory, maxSize: half},
		{flag: "max-item-size", size: c.MaxItemSize, maxSize: largestMessage},
	}

	var reductions []string
	for _, limit := range limits {
		if limit.size > limit.maxSize {
			reductions = append(reductions, fmt.Sprintf("-%s from %s to at most %s",
				limit.flag, settings.FormatSize(limit.size), settings.FormatSize(limit.maxSize)))
		}
	}

	if len(reductions) == 0 {
		return ""
	}
	return fmt.Sprintf(
		"the server may be killed for exceeding the container memory limit of %s: raise the limit, or lower %s",
		value.RoundSize(c.ContainerMemory), strings.Join(reductions, ", "))
}

// containerShare divides the memory that a container's limit leaves for data into equal parts, and returns the size of
// one in bytes. It rounds down to whole MiB, but returns at least 1 MiB.
func containerShare(limit, parts int64) int64 {
	share := (limit - processMemory) / parts
	roundedDown := share / mib * mib
	return max(mib, roundedDown)
}
