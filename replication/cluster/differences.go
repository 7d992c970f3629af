package cluster

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"

	"qserver/replication/secretkey"
)

// Every Info carries what its node should have in common with the others, and Status compares that with the leader's.
// A difference is only reported. It must not make a node unhealthy, because a rolling restart waits for health, and is
// what removes the difference.

// Shared is what all nodes should have in common. Only the names that both nodes report are compared, so a release may
// add one. A release that changes how it writes a value must give it a new name.
type Shared struct {
	Settings map[string]Setting // by flag
	Secrets  map[string][]byte  // by one of the names below; only keyed digests of them leave the process
}

// Setting is the value of a flag.
type Setting struct {
	Value   string `json:"value"`             // equal values have the same spelling
	Default bool   `json:"default,omitempty"` // Value is the default of the node's release
}

// The names in Shared.Secrets.
const (
	SharedUsers     = "users"
	SharedPasswords = "passwords"
	SharedCA        = "ca"
	SharedClientCAs = "tls-ca"
)

var secretDifferenceTexts = map[string]string{
	SharedUsers: "its users or their permissions differ",
	// Two salted hashes do not show whether they are of the same password.
	SharedPasswords: "a password or token differs, or the same password was set on each node separately",
	SharedCA:        "it issues its certificate from another CA",
	SharedClientCAs: "it trusts other CAs for client certificates (-tls-ca)",
}

// Difference is something that a member should have in common with the leader, but does not.
type Difference struct {
	Address     string `json:"address"`
	Name        string `json:"name"`                   // a key of Shared.Settings or Shared.Secrets
	Value       string `json:"value,omitempty"`        // only of a setting
	LeaderValue string `json:"leader_value,omitempty"` // only of a setting
	Text        string `json:"text"`                   // a clause for people, whose "it" is the member
}

// sharedReport is Shared as a node sends it to the others. It must not reach the HTTP API or the log.
type sharedReport struct {
	Settings map[string]Setting `json:"settings,omitempty"`
	Digests  map[string]string  `json:"digests,omitempty"`
}

// reportShared returns the report on the result of shared, which may be nil.
//
// The digests are keyed, so without the cluster's secret they confirm no guess. They are no shortcut to that secret
// either, since their key is derived with scrypt like the one that signs every handshake. Nodes with different secrets
// cannot connect, so digests under different keys are never compared.
func reportShared(key *secretkey.Key, shared func() Shared) sharedReport {
	if shared == nil {
		return sharedReport{}
	}

	current := shared()
	report := sharedReport{Settings: current.Settings, Digests: make(map[string]string)}
	for name, secret := range current.Secrets {
		report.Digests[name] = hex.EncodeToString(key.Sign("shared "+name, secret))
	}
	return report
}

// addDifferences lists how each reachable member differs from the leader, sorted by address. peers has the members'
// responses, in the same order.
func (s *Status) addDifferences(leader *Info, peers []Peer) {
	if member := s.member(s.Leader); member == nil || !member.Reachable {
		return
	}

	for i, member := range s.Members {
		if !member.Reachable {
			continue
		}

		report := &peers[i].Info.Shared
		s.Differences = append(s.Differences, report.secretDifferences(member.Address, &leader.Shared)...)
		s.Differences = append(s.Differences, report.settingDifferences(member.Address, &leader.Shared)...)
	}

	slices.SortStableFunc(s.Differences, func(a, b Difference) int { return cmp.Compare(a.Address, b.Address) })
}

// secretDifferences compares the digests of the member at address with the leader's.
func (r *sharedReport) secretDifferences(address string, leader *sharedReport) (differences []Difference) {
	differs := func(name string) bool {
		own, leaders := r.Digests[name], leader.Digests[name]
		return own != "" && leaders != "" && own != leaders
	}

	for _, name := range slices.Sorted(maps.Keys(r.Digests)) {
		followsFromUsers := name == SharedPasswords && differs(SharedUsers) // another user has another password
		if !differs(name) || followsFromUsers {
			continue
		}

		text := cmp.Or(secretDifferenceTexts[name], "it differs in "+name) // both nodes may run a later release
		differences = append(differences, Difference{Address: address, Name: name, Text: text})
	}
	return differences
}

// settingDifferences compares the settings of the member at address with the leader's.
func (r *sharedReport) settingDifferences(address string, leader *sharedReport) (differences []Difference) {
	for _, name := range slices.Sorted(maps.Keys(r.Settings)) {
		own := r.Settings[name]
		leaders, reported := leader.Settings[name]
		bothDefault := own.Default && leaders.Default // if a release has changed it, only the upgrade can help
		if !reported || own.Value == leaders.Value || bothDefault {
			continue
		}

		differences = append(differences, Difference{
			Address:     address,
			Name:        name,
			Value:       own.Value,
			LeaderValue: leaders.Value,
			Text:        fmt.Sprintf("-%s is %s, but %s on the leader", name, own.Value, leaders.Value),
		})
	}
	return differences
}

// DifferencesOf returns the Text of each difference between the member at address and the leader.
func (s *Status) DifferencesOf(address string) (texts []string) {
	for _, difference := range s.Differences {
		if difference.Address == address {
			texts = append(texts, difference.Text)
		}
	}
	return texts
}
