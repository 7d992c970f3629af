package server

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

// describeProblem returns a problem's description, in the CLI's wording, and the command to suggest in the log.
func (s *instance) describeProblem(problem *apitypes.Problem) (text, command string) {
	return wording.Problem(problem), s.withAdminFlag(problem.Command)
}

// withAdminFlag inserts -admin ADDRESS after the subcommand of a suggested command, such as "qserver cluster", if
// addressForCommands returns an address.
func (s *instance) withAdminFlag(command string) string {
	words := strings.SplitN(command, " ", 3) // "qserver", the subcommand and the rest
	hasSubcommand := len(words) > 1

	address := s.addressForCommands()
	if address != "" && hasSubcommand {
		words = slices.Insert(words, 2, "-admin", address)
	}
	return strings.Join(words, " ")
}

// addressForCommands returns the value of -admin with which a command on this machine reaches this server, quoted for a
// shell. It is "" for the default address, and with TLS, where the operator's own configuration has to supply the host
// name and the CA.
func (s *instance) addressForCommands() string {
	host, port, err := net.SplitHostPort(s.AdminAddr())
	if err != nil || s.config.AdminTLSOnly() {
		return ""
	}

	if net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	address := net.JoinHostPort(host, port)

	switch {
	case address == remote.DefaultAddress:
		return ""
	case strings.Contains(address, "["): // a shell would expand the brackets of an IPv6 address
		return "'" + address + "'"
	default:
		return address
	}
}

// logMissingLeader logs when the cluster loses and regains its leader, until ctx ends. The leader must be missing at
// two checks in a row, so that an ordinary election is not reported. command is what the warning tells the operator to
// run.
func logMissingLeader(ctx context.Context, log *slog.Logger, hasLeader func() bool, command string) {
	const (
		interval = 5 * time.Second
		reportAt = 2 // misses
	)

	misses := 0 // consecutive checks without a leader
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
		}

		if hasLeader() {
			if misses >= reportAt {
				log.Info("problem ended", "kind", "no_leader")
			}
			misses = 0
			continue
		}

		misses++
		if misses == reportAt {
			log.Warn("problem began", "kind", "no_leader",
				"problem", "this node has no leader, so it cannot enqueue or deliver messages",
				"advice", "restart or reconnect a majority of the nodes", "command", command)
		}
	}
}
