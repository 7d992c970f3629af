package qserver

import (
	"context"
	"errors"
	"strings"
	"testing"

	"qserver/cmd/qserver/servertest"
)

func TestSearchAsksEachDistinctAddress(t *testing.T) {
	roles := map[string]string{
		"follower:1": "follower", "[follower]:1": "follower", "joining:1": "joining",
		"leader:1": "leader", "[leader]:1": "leader", "single:1": "",
	}
	for _, test := range []struct {
		name  string
		hosts string // commas separate the hosts, and spaces the addresses of one; an empty host has no address
		inUse string
		asked string // a question mark is the lookup of an empty host
		found string
		retry bool
	}{
		{"in use first", "dead:1,leader:1,joining:1", "joining:1", "joining:1 dead:1 leader:1", "leader:1", false},
		{"no cluster", "single:1,leader:1", "single:1", "single:1", "", false},
		{"no leader", "follower:1,single:1,joining:1", "follower:1", "follower:1 single:1 joining:1", "", true},
		{"in use fails", "dead:1,follower:1", "dead:1", "dead:1 follower:1", "", true},
		{"dual stack", "[follower]:1 follower:1", "follower:1", "follower:1", "", false},
		{"IPv6", "[follower]:1,leader:1 [leader]:1", "[follower]:1", "[follower]:1 [leader]:1", "[leader]:1", false},
		{"other family only", "follower:1,[leader]:1", "follower:1", "follower:1 [leader]:1", "[leader]:1", false},
		{"two names", "follower:1,follower:1", "follower:1", "follower:1", "", false},
		{"failed lookup", "follower:1,", "follower:1", "follower:1 ?", "", true},
		{"leader in use", ",leader:1", "leader:1", "leader:1", "leader:1", false},
		{"host not reached", "follower:1,leader:1,", "follower:1", "follower:1 leader:1", "leader:1", false},
	} {
		hosts := strings.Split(test.hosts, ",")
		var asked []string
		search := leaderSearch{
			hostCount: len(hosts),
			resolve: func(_ context.Context, host int) (endpoints []endpoint, err error) {
				for address := range strings.FieldsSeq(hosts[host]) {
					endpoints = append(endpoints, endpoint{host: host, address: address})
				}
				if endpoints == nil {
					asked = append(asked, "?")
					return nil, errors.New("no such name")
				}
				return endpoints, nil
			},
			askRole: func(_ context.Context, server endpoint) (string, error) {
				asked = append(asked, server.address)
				if role, ok := roles[server.address]; ok {
					return role, nil
				}
				return "", errors.New("connection refused")
			},
		}

		found, retry := search.run(t.Context(), endpoint{address: test.inUse})
		if found == nil {
			found = new(leader)
		}
		if got := strings.Join(asked, " "); got != test.asked {
			t.Errorf("%s: asked %q, want %q", test.name, got, test.asked)
		}
		if found.address != test.found || retry != test.retry {
			t.Errorf("%s: got %q, retry %v; want %q, %v", test.name, found.address, retry, test.found, test.retry)
		}
	}
}

func TestSingleServerHasNoRole(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	cn := must(c.config.dial(t.Context(), endpoint{address: c.config.hosts[0]}, c.config.timeout))
	defer cn.socket.Close()

	cn.send([]request{{line: "stats"}, {line: "nonsense"}})
	if role, err := cn.receiveRole(); role != "" || err != nil {
		t.Errorf("stats gave the role %q, %v; want neither", role, err)
	}
	if _, err := cn.receiveRole(); err == nil {
		t.Error("an error response gave no error, want one")
	}
}
