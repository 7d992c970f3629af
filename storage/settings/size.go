package settings

import "qserver/internal/value"

// ParseSize reads 1048576, 64MiB, 256M or 1.5g. Units are powers of 1024, in any case.
func ParseSize(text string) (int64, error) { return value.ParseSize(text) }

// FormatSize writes size bytes as ParseSize reads them: 64MiB.
func FormatSize(size int64) string { return value.FormatSize(size) }
