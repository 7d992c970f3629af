package memcache

import (
	"regexp"
	"strconv"
)

// numericVersion returns the X.Y.Z prefix of version, or defaultVersion if there is no valid one. Each part must be at
// most 255, and X at least 1, because clients fail on anything else.
func numericVersion(version string) string {
	pattern := regexp.MustCompile(`^(\d{1,4})\.(\d{1,4})\.(\d{1,4})`)
	match := pattern.FindStringSubmatch(version)
	if match == nil {
		return defaultVersion
	}

	major, _ := strconv.Atoi(match[1])
	minor, _ := strconv.Atoi(match[2])
	patch, _ := strconv.Atoi(match[3])
	if major == 0 || max(major, minor, patch) > 255 {
		return defaultVersion
	}

	return match[0] // "1.2.3" for "1.2.3-rc1"
}
