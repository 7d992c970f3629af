package server

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/replication"
	"qserver/replication/pair"
	"qserver/storage"
)

// A master can learn of a promotion only if it reaches its slave's HTTP port. So the slave announces where that is, and
// the master tries it while the slave is still connected, in order to report a mistake before it matters.

// ownAddresses returns the addresses that this server announces as a slave. See replication.Slave.Addresses.
func (s *instance) ownAddresses() (addresses []string) {
	boundHost, port, err := net.SplitHostPort(s.AdminAddr())
	if err != nil {
		return nil
	}
	boundIP := net.ParseIP(boundHost)

	// The operator's names come first, because they outlast the IP address of a container. Its own host name may not.
	adminHost, _, _ := net.SplitHostPort(s.config.Admin)
	chosen := append(slices.Clone(s.config.AdminHosts), adminHost)
	var others []string
	if hostname, _ := os.Hostname(); !boundIP.IsLoopback() || s.config.AdminTLSOnly() {
		others = append(others, hostname)
	}
	if s.config.AdminTLS() { // a certificate need not cover any IP address
		others = append(others, s.credentials.certificates.leaf().DNSNames...)
	}

	isUseless := func(name string) bool {
		return name == "" || strings.Contains(name, "*") || net.ParseIP(name).IsUnspecified() ||
			s.config.AdminTLSOnly() && !s.credentials.certificates.covers(name)
	}
	chosen = slices.DeleteFunc(chosen, isUseless)

	hosts := append(chosen[:min(len(chosen), replication.MaxSlaveAddresses/2)], "")
	if !boundIP.IsUnspecified() {
		hosts = append(hosts, boundHost)
	}
	for _, host := range append(hosts, slices.DeleteFunc(others, isUseless)...) {
		addresses = append(addresses, net.JoinHostPort(host, port))
	}
	return addresses
}

// slaveCheck is the result of asking a slave during one of its connections.
type slaveCheck struct {
	since    time.Time // identifies the connection
	failures int       // in a row; 0: it has answered
	err      error
}

// checkSlavesAnswer asks each connected slave of a master for its status, until it has answered once.
func (s *instance) checkSlavesAnswer(ctx context.Context, store *storage.Store) {
	previous := s.replica.currentSlaveChecks()
	checks := make(map[string]slaveCheck)
	defer s.replica.slaveChecks.Store(&checks)
	if store.Master() != noMaster {
		return
	}

	links := s.replica.master.Slaves()
	for _, slave := range store.Retention().Slaves() {
		i := slices.IndexFunc(links, func(link replication.SlaveStatus) bool { return link.Name == slave.Name })
		if i < 0 || links[i].State != replication.StateFollowing {
			continue
		}

		check := previous[slave.Name]
		if !check.since.Equal(links[i].Since) {
			check = slaveCheck{since: links[i].Since}
		} else if check.failures == 0 {
			checks[slave.Name] = check
			continue
		}

		check.failures++
		partner := pair.Partner{Node: slave.Node, Addresses: slave.Addresses}
		if _, check.err = s.askPartner(ctx, partner, replication.IdentityOf(store).History); check.err == nil {
			check.failures = 0
		}
		checks[slave.Name] = check
	}
}

// currentSlaveChecks returns the last results of checkSlavesAnswer by slave, which the caller must not change.
func (r *replica) currentSlaveChecks() map[string]slaveCheck {
	if checks := r.slaveChecks.Load(); checks != nil {
		return *checks
	}
	return nil
}

// unaskableSlaveProblems returns a problem for each connected slave whose promotion this master would not notice.
func (s *instance) unaskableSlaveProblems() (problems []apitypes.Problem) {
	const reportAt = 3 // failures, so that a busy slave is not reported

	checks := s.replica.currentSlaveChecks()
	for _, name := range slices.Sorted(maps.Keys(checks)) {
		if checks[name].failures < reportAt {
			continue
		}

		problems = append(problems, apitypes.Problem{
			Kind:   apitypes.ProblemFollower,
			Level:  apitypes.LevelWarn,
			Cause:  apitypes.CauseFaulty,
			Server: name,
			Text: fmt.Sprintf("this master would not notice a promotion of slave %s, because it cannot query it: %s",
				name, oneLine(checks[name].err)),
			Advice: "let the master reach the slave's -admin port, with -admin-ca if that uses TLS",
		})
	}
	return problems
}
