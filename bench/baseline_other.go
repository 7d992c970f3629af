//go:build !linux || portable

package main

import (
	"context"
	"errors"
)

// serveBaseline always fails in this build, because the baseline server uses epoll.
func serveBaseline(context.Context, string, string) error {
	return errors.New("the baseline server needs Linux: leave it out of -servers")
}
