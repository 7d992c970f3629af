//go:build !linux || !(amd64 || arm64)

package failcall

import (
	"errors"
	"net"
)

var errUnsupported = errors.New("only Linux on amd64 and arm64 is supported")

func probe() error { return errUnsupported }

func launch(string, []string) error { return errUnsupported }

func (in *Injector) supervise(*net.UnixConn) error { return errUnsupported }
