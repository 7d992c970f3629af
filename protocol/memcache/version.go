package memcache

// numericVersion returns the X.Y.Z prefix of v, or defaultVersion if there is no valid one. Each part must be at most
// 255, and X at least 1, because clients fail on anything else.
func numericVersion(v string) string {
	i, parts := 0, 0
	for parts < 3 {
		n, digits := 0, 0
		for i < len(v) && v[i] >= '0' && v[i] <= '9' && digits < 4 {
			n = n*10 + int(v[i]-'0')
			i++
			digits++
		}
		if digits == 0 || n > 255 || (parts == 0 && n == 0) {
			return defaultVersion
		}

		parts++
		if parts == 3 {
			return v[:i]
		}
		if i == len(v) || v[i] != '.' {
			return defaultVersion
		}
		i++
	}
	return defaultVersion
}
