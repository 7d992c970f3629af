//go:build !portable

package main

const onLinux = true
