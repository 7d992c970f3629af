package setup

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

type servicePhase int

const (
	serviceUnmanaged servicePhase = iota // there is no systemd service, so nothing is known of the server
	serviceStopped
	serviceStarting
	serviceRunning
)

// serviceState is what systemd knows of the server.
type serviceState struct {
	phase   servicePhase
	started time.Time // when the process of a running server started
}

// serviceState asks systemd whether the server runs, and since when.
func (m *machine) serviceState(ctx context.Context) (serviceState, error) {
	if !m.systemd {
		return serviceState{phase: serviceUnmanaged}, nil
	}

	output, err := systemctlOutput(ctx, "show", "--property=ActiveState,MainPID,ExecMainStartTimestampMonotonic")
	if err != nil {
		return serviceState{}, err
	}
	properties := make(map[string]string)
	for line := range strings.FieldsSeq(output) {
		name, value, _ := strings.Cut(line, "=")
		properties[name] = value
	}

	// A service that waits for its next automatic restart is activating too, but has no process.
	switch {
	case properties["MainPID"] == "0" || properties["ActiveState"] == "deactivating":
		return serviceState{phase: serviceStopped}, nil
	case properties["ActiveState"] == "activating":
		return serviceState{phase: serviceStarting}, nil
	}

	started, err := parseMonotonicTime(properties["ExecMainStartTimestampMonotonic"])
	if err != nil {
		return serviceState{}, fmt.Errorf("read the service's start time: %w", err)
	}
	return serviceState{phase: serviceRunning, started: started}, nil
}

// parseMonotonicTime converts microseconds on the monotonic clock to a time. systemd's other timestamps have only whole
// seconds, which cannot tell whether a server started just after its configuration was written.
func parseMonotonicTime(text string) (time.Time, error) {
	microseconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}, err
	}

	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return time.Time{}, err
	}

	age := time.Duration(now.Nano()) - time.Duration(microseconds)*time.Microsecond
	return time.Now().Add(-age), nil
}
