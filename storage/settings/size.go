package settings

import "qserver/internal/value"

// ParseSize parses a size such as 1048576, 64MiB, 256M or 1.5g into bytes. Units are powers of 1024, in any case.
func ParseSize(text string) (int64, error) { return value.ParseSize(text) }

// FormatSize formats a size in bytes as ParseSize accepts it, such as "64MiB".
func FormatSize(size int64) string { return value.FormatSize(size) }
