// Package access authenticates users and decides what they may do with each queue.
//
// [Accounts] holds the users of a reloadable auth file, each with a password or a token. [Checker] throttles
// password guessing, and [Permissions] say what a [User] may do. Start reading at [Accounts.Login] and
// [Permissions.May].
//
// Permissions are written as space-separated grants of the form VERBS=QUEUES, where a trailing * makes a queue name
// a prefix. For example, "put=mail.* take,see=thumbs" lets a user enqueue to all queues with the prefix "mail.",
// and reserve and browse the messages of the queue thumbs.
package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unsafe"
)

// Permission is a set of permissions on a queue.
type Permission uint8

// The permissions. In a grant, Manage implies Maintain, which implies See, which implies Count.
const (
	Put      Permission = 1 << iota // enqueue
	Take                            // reserve, ack, release, fail
	See                             // read messages without reserving them
	Manage                          // read the audit log; on all queues, also backups and other server-wide requests
	Count                           // read statistics, but no message contents
	Maintain                        // settings, pauses, recurring jobs, dead messages, purges

	// Everything is what the verb "all" grants. It has no bit for Maintain, which Manage implies.
	Everything = Put | Take | See | Manage | Count
)

// verbs are the names of the permissions, indexed by bit number.
var verbs = [...]string{"put", "take", "see", "manage", "count", "maintain"}

// String returns the names of the permissions in r, separated by commas.
func (r Permission) String() string {
	var names []string
	for bit, name := range verbs {
		if r&(1<<bit) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// includes reports whether r has every wanted permission.
func (r Permission) includes(wanted Permission) bool { return r&wanted == wanted }

// Permissions say what a user may do. They are immutable. A nil *Permissions allows everything.
type Permissions struct {
	text       string
	everywhere Permission // for all queues
	grants     []grant
}

type grant struct {
	permissions Permission
	name        string // a queue name or a prefix
	isPrefix    bool
}

// covers reports whether the grant applies to the queue.
func (g *grant) covers(queue string) bool {
	if g.isPrefix {
		return strings.HasPrefix(queue, g.name)
	}
	return g.name == queue
}

// Parse parses a space-separated list of VERBS=QUEUES, such as "put,see=mail.* take=sms,push". A queue name that ends
// in * is a prefix. Empty text is an error, since that user could do nothing.
func Parse(text string) (*Permissions, error) {
	parts := strings.Fields(text)
	if len(parts) == 0 {
		return nil, errors.New("no permissions given: write VERBS=QUEUES, such as put,see=mail.*")
	}

	permissions := &Permissions{text: strings.Join(parts, " ")}
	for _, part := range parts {
		if err := permissions.addGrants(part); err != nil {
			return nil, err
		}
	}
	return permissions, nil
}

// addGrants parses one VERBS=QUEUES and adds its permissions to r.
func (r *Permissions) addGrants(part string) error {
	verbList, queueList, ok := strings.Cut(part, "=")
	if !ok || queueList == "" {
		return fmt.Errorf("%q is not a permission: write VERBS=QUEUES, such as put,see=mail.*", part)
	}

	permissions, err := parseVerbs(verbList)
	if err != nil {
		return err
	}

	for pattern := range strings.SplitSeq(queueList, ",") {
		switch pattern {
		case "":
			return fmt.Errorf("%q names no queue: write VERBS=QUEUES, such as put,see=mail.*", part)
		case "*":
			r.everywhere |= permissions
		default:
			name, isPrefix := strings.CutSuffix(pattern, "*")
			r.grants = append(r.grants, grant{permissions: permissions, name: name, isPrefix: isPrefix})
		}
	}
	return nil
}

// parseVerbs converts a list such as "put,see" into a set of permissions. It includes the implied ones: manage implies
// maintain, which implies see, which implies count.
func parseVerbs(list string) (permissions Permission, err error) {
	for verb := range strings.SplitSeq(list, ",") {
		if verb == "all" {
			permissions |= Everything
			continue
		}

		bit := slices.Index(verbs[:], verb)
		if bit < 0 {
			return 0, fmt.Errorf("%q is not a permission: use put, take, count, see, maintain, manage or all", verb)
		}
		permissions |= 1 << bit
	}

	if permissions&Manage != 0 {
		permissions |= Maintain
	}
	if permissions&Maintain != 0 {
		permissions |= See
	}
	if permissions&See != 0 {
		permissions |= Count
	}
	return permissions, nil
}

// String returns the permissions as Parse reads them; "all=*" for nil.
func (r *Permissions) String() string {
	if r == nil {
		return "all=*"
	}
	return r.text
}

// May reports whether r grants every wanted permission on the queue.
func (r *Permissions) May(wanted Permission, queue string) bool {
	if r == nil || r.everywhere.includes(wanted) {
		return true
	}

	granted := r.everywhere
	for i := range r.grants {
		if r.grants[i].covers(queue) {
			granted |= r.grants[i].permissions
		}
	}
	return granted.includes(wanted)
}

// MayCancelMembers reports whether r allows the cancellation of a batch to remove its members from the queue.
func (r *Permissions) MayCancelMembers(queue string) bool {
	return r.May(Put, queue) || r.May(Take, queue) || r.May(Maintain, queue)
}

// MayBytes reports whether r grants every wanted permission on the queue. It takes the name as bytes, and does not
// copy it.
func (r *Permissions) MayBytes(wanted Permission, queue []byte) bool {
	return r == nil || r.May(wanted, unsafe.String(unsafe.SliceData(queue), len(queue)))
}

// MayAll reports whether r grants every wanted permission on all queues with the prefix, which may be empty. A nil r
// grants everything.
func (r *Permissions) MayAll(wanted Permission, prefix string) bool {
	if r == nil || r.everywhere.includes(wanted) {
		return true
	}

	granted := r.everywhere
	for i := range r.grants {
		candidate := &r.grants[i]
		if candidate.isPrefix && strings.HasPrefix(prefix, candidate.name) {
			granted |= candidate.permissions
		}
	}
	return granted.includes(wanted)
}

// MaySome reports whether r grants every wanted permission on at least one queue name, existing or not.
func (r *Permissions) MaySome(wanted Permission) bool {
	if r == nil || r.everywhere.includes(wanted) {
		return true
	}

	// Several grants may add up to the wanted permissions, so try each grant's name against all of them.
	for i := range r.grants {
		if r.May(wanted, r.grants[i].name) {
			return true
		}
	}
	return false
}
