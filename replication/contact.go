package replication

import (
	"encoding/hex"
	"net"
	"slices"
	"strings"

	"qserver/storage/replica"
)

// addressesHeader carries Slave.Addresses, separated by commas.
const addressesHeader = "Qserver-Addresses"

// Limits on what a master stores of addressesHeader.
const (
	MaxSlaveAddresses = 8
	maxAddressBytes   = 260
)

// contactOf returns the contact of the slave that has sent slaveHello from remoteAddress. It skips invalid addresses.
func contactOf(slaveHello *hello, remoteAddress string) replica.Contact {
	remoteHost, _, _ := net.SplitHostPort(remoteAddress)
	isUnprintable := func(r rune) bool { return r <= ' ' || r > '~' }

	var addresses []string
	for announced := range strings.SplitSeq(slaveHello.addresses, ",") {
		host, port, err := net.SplitHostPort(announced)
		if err != nil || len(announced) > maxAddressBytes || strings.ContainsFunc(announced, isUnprintable) {
			continue
		}
		if host == "" {
			host = remoteHost
		}

		address := net.JoinHostPort(host, port)
		namesMastersMachine := isLoopbackHost(host) && !isLoopbackHost(remoteHost)
		if !namesMastersMachine && !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}

	addresses = addresses[:min(len(addresses), MaxSlaveAddresses)]
	return replica.Contact{Node: hex.EncodeToString(slaveHello.node[:]), Addresses: strings.Join(addresses, ",")}
}

func isLoopbackHost(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }
