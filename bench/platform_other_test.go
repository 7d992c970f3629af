//go:build !linux || portable

package main

const onLinux = false
