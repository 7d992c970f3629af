package access

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
)

// Digests returns one hash of the users with their permissions, and one of their passwords and tokens. They depend on
// what the loaded file means, and not on how it is written. They are not keyed, so keep them as secret as the file.
//
// The nodes of a cluster compare them, so a file must have the same digests in every release.
func (a *Accounts) Digests() (users, passwords []byte) {
	accounts := a.file.Load().accounts
	usersHash := sha256.New()
	passwordsHash := sha256.New()

	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		user := accounts[name]
		fmt.Fprintln(usersHash, name, user.Permissions.minimalGrants())
		fmt.Fprintln(passwordsHash, name, user.hash)
	}
	return usersHash.Sum(nil), passwordsHash.Sum(nil)
}

// minimalGrants returns a sorted list of VERB=QUEUE that is the same for all ways to write r. It spells out implied
// verbs, and omits what a wider pattern grants too.
func (r *Permissions) minimalGrants() (list []string) {
	if r == nil {
		r, _ = Parse(r.String()) // "all=*" is valid
	}

	grants := append([]grant{{permissions: r.everywhere, isPrefix: true}}, r.grants...)
	for _, current := range grants {
		needed := current.permissions
		for _, other := range grants {
			if other.isWiderThan(&current) {
				needed &^= other.permissions
			}
		}

		pattern := current.name
		if current.isPrefix {
			pattern += "*"
		}
		for bit, verb := range verbs {
			if needed&(1<<bit) != 0 {
				list = append(list, verb+"="+pattern)
			}
		}
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// isWiderThan reports whether g applies to all queues of other, and to more.
func (g *grant) isWiderThan(other *grant) bool {
	samePattern := g.name == other.name && g.isPrefix == other.isPrefix
	return g.isPrefix && g.covers(other.name) && !samePattern
}
