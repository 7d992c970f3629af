package main

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/heaplimit"
)

// parseServerFlags builds the server's configuration from args and environ, with defaults that fit the container's
// memory limit. If it cannot read that limit, it assumes none, and adds a note to the configuration.
func parseServerFlags(args, environ []string, containerLimit func() (uint64, error)) (*config.Config, error) {
	limit, limitErr := containerMemory(containerLimit)
	cfg, err := config.ParseWithin(limit, args, environ)
	if err != nil {
		return cfg, err
	}

	if limitErr != nil {
		cfg.Notes = append(cfg.Notes, "container memory limit is unknown, assuming none: "+limitErr.Error())
	}
	return cfg, nil
}

// containerMemory returns the container's memory limit in bytes, or 0 if there is none or it is unknown.
func containerMemory(containerLimit func() (uint64, error)) (int64, error) {
	limit, err := containerLimit()
	noCgroup := errors.Is(err, memlimit.ErrNoCgroup) || errors.Is(err, memlimit.ErrCgroupsNotSupported)
	if noCgroup || errors.Is(err, memlimit.ErrNoLimit) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}

	return int64(min(limit, math.MaxInt64)), nil
}

// limitHeap manages the runtime's memory limit until ctx ends, unless the operator has set GOMEMLIMIT.
func limitHeap(ctx context.Context, cfg *config.Config, log *slog.Logger) {
	if limit := os.Getenv("GOMEMLIMIT"); limit != "" {
		log.Info("the heap limit is fixed", "GOMEMLIMIT", limit)
		return
	}

	heaplimit.Run(ctx, heapBounds(cfg))
}

// heapBounds returns the range of the runtime's memory limit. The floor is -memory plus headroom for a checkpoint and
// for garbage. The ceiling leaves a fifth of a container's memory to the page cache.
func heapBounds(cfg *config.Config) heaplimit.Bounds {
	const (
		baseMemory   = 64 << 20
		baseHeadroom = 44 << 20 // for a -memory of up to baseMemory
	)
	extraHeadroom := max(0, cfg.Memory-baseMemory) / 3

	return heaplimit.Bounds{
		Floor:   cfg.Memory + extraHeadroom + baseHeadroom,
		Ceiling: cfg.ContainerMemory / 5 * 4,
	}
}
