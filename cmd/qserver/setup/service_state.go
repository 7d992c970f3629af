package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"qserver/storage/datadir"
)

type servicePhase string

const (
	serviceUnmanaged servicePhase = "unmanaged" // there is no systemd service
	serviceStopped   servicePhase = "stopped"
	serviceStarting  servicePhase = "starting"
	serviceRunning   servicePhase = "running"
)

// serviceState is what systemd knows of the server.
type serviceState struct {
	phase   servicePhase
	started time.Time // when a running server started, or an unmanaged one last did; otherwise zero
}

// serviceState asks systemd whether the server runs, and since when.
func (m *machine) serviceState(ctx context.Context) (serviceState, error) {
	if !m.systemd {
		started, err := m.lastStart()
		return serviceState{phase: serviceUnmanaged, started: started}, err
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

// lastStart returns when a server last locked the configured data directory, or zero if none has.
func (m *machine) lastStart() (time.Time, error) {
	installed, err := readConfiguration(m.configPath(configFile))
	if err != nil {
		return time.Time{}, err
	}

	values, _ := parseValues(configFile, installed.ownText) // planUpdate has checked it
	data := values["data"]
	if !filepath.IsAbs(data) {
		data = m.configPath(data)
	}

	// A cluster node may reopen its store while it runs, but locks its own subdirectory only once.
	for _, dir := range []string{filepath.Join(data, datadir.ClusterName), data} {
		info, err := os.Stat(datadir.LockPath(dir))
		if err == nil {
			return info.ModTime(), nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return time.Time{}, err
		}
	}
	return time.Time{}, nil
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
