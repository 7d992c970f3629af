package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

// driverSources has a directory for each language, with dependencies of its own. That keeps BullMQ and asynq out of this module.
const driverSources = "bench/testdata/workers"

// driverTimeout ends a driver that waits for a lost job.
const driverTimeout = 2 * time.Minute

// A driver is a program that uses qserver's package or its rival. It reads a driverTask and prints a driverResult, both as JSON.
type driver struct {
	dir     string
	command []string
}

type driverTask struct {
	Rival       bool     `json:"rival"` // use BullMQ or asynq
	Address     string   `json:"address"`
	Fill        []string `json:"fill"`    // bodies to enqueue; nil runs a worker instead
	Jobs        int      `json:"jobs"`    // the worker stops after this many
	Untimed     int      `json:"untimed"` // the jobs of its warm-up, at least 1
	Concurrency int      `json:"concurrency"`
}

type driverResult struct {
	Library    string                               // with its version
	Bodies     []string                             // that the handler received
	Start, End struct{ Seconds, CPUMicros float64 } // at the last untimed job, and at the last job
	Left       int                                  // jobs in the queue after the worker has stopped
}

// buildDriver builds the program that enqueues and runs jobs in a language, "go" or "node". It works in a temporary
// directory, with a copy of qserver's client package from the repository at the path checkout.
func buildDriver(ctx context.Context, e *env, language, checkout string) (*driver, error) {
	dir, err := os.MkdirTemp(e.dir, "driver-")
	if err != nil {
		return nil, err
	}

	driverFiles := os.DirFS(filepath.Join(driverSources, language))
	if err := os.CopyFS(dir, driverFiles); err != nil {
		return nil, fmt.Errorf("copy %s (run bench in the repository's root): %w", driverSources, err)
	}

	packageDir := filepath.Join(dir, "qserver")
	packageFiles := os.DirFS(filepath.Join(checkout, "clients", language))
	if err := os.CopyFS(packageDir, packageFiles); err != nil {
		return nil, fmt.Errorf("copy clients/%s of %s: %w", language, checkout, err)
	}

	if language == "node" {
		_, err := runIn(ctx, dir, nil, "npm", "install", "--prefer-offline", "--ignore-scripts", "--no-audit")
		return &driver{dir: dir, command: []string{"node", "driver.cjs"}}, err
	}

	// The Go package is part of the repository's module, so its copy needs a go.mod of its own.
	goMod := []byte("module qserver/clients/go\ngo 1.27\n")
	if err := os.WriteFile(filepath.Join(packageDir, "go.mod"), goMod, 0o600); err != nil {
		return nil, err
	}

	_, err = runIn(ctx, dir, nil, "go", "build")
	return &driver{dir: dir, command: []string{"./driver"}}, err
}

// run starts the driver program with task as its JSON input, and decodes the result that it prints.
func (d *driver) run(ctx context.Context, task driverTask) (result driverResult, err error) {
	input, err := json.Marshal(task)
	if err != nil {
		return result, err
	}

	ctx, cancel := context.WithTimeout(ctx, driverTimeout)
	defer cancel()

	output, err := runIn(ctx, d.dir, input, d.command...)
	if err != nil {
		return result, err
	}

	err = json.Unmarshal(output, &result)
	return result, err
}

// runIn runs a command in a directory, and returns its standard output.
func runIn(ctx context.Context, dir string, input []byte, command ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir = dir
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &stderr

	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w\n%s", cmd, err, &stderr)
	}
	return output, nil
}

// verify returns an error unless each of the sorted bodies ran once and was acked.
func (r driverResult) verify(bodies []string) error {
	received := slices.Sorted(slices.Values(r.Bodies))
	if !slices.Equal(received, bodies) {
		return fmt.Errorf("the %d jobs that ran differ from the %d that were enqueued", len(r.Bodies), len(bodies))
	}

	if r.Left != 0 {
		return fmt.Errorf("%d jobs are left in the queue", r.Left)
	}
	return nil
}
