//go:build !linux || portable

package main

import (
	"context"
	"errors"
)

func serveBaseline(context.Context, string, string) error {
	return errors.New("the baseline server needs Linux: leave it out of -servers")
}
