package routes

import (
	"strings"

	"qserver/access"
)

// RightsForOlderNodes returns rights as text that a node before 1.7 can parse. That node does not know maintain, and
// manage would allow too much, so see takes its place. A node that has users applies their permissions anyway.
func RightsForOlderNodes(rights *access.Rights) string { return SpellMaintainAs(rights, "see") }

// SpellMaintainAs returns rights as text, with other verbs in place of maintain. A queue of that name is unaffected.
func SpellMaintainAs(rights *access.Rights, replacement string) string {
	grants := strings.Fields(rights.String())
	for i, grant := range grants {
		verbs, queues, _ := strings.Cut(grant, "=")
		grants[i] = strings.ReplaceAll(verbs, access.Maintain.String(), replacement) + "=" + queues
	}
	return strings.Join(grants, " ")
}
