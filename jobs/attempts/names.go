package attempts

import "maps"

const (
	maxUsedNameBytes = 448 << 10 // enough for the longest names of all rows
	maxIdleNameBytes = 64 << 10
	nameCost         = 96 // bytes of overhead per name, in addition to its text
)

// name is a job class. Notes and rows share it, so that a delivery allocates nothing.
type name struct {
	text string
	uses int
}

// bytes returns the memory that the name is charged for.
func (n *name) bytes() int { return nameCost + len(n.text) }

// names interns job class names, with reference counts. An unused name stays cached until such names exceed
// maxIdleNameBytes. Classes.mu guards it.
type names struct {
	byText           map[string]*name
	bytes, usedBytes int
	unknown          name // the placeholder for names that exceed maxUsedNameBytes
}

// intern returns the shared copy of a job class name, and counts a reference to it. The caller must release it.
func (ns *names) intern(text []byte) *name {
	class := ns.byText[string(text)]
	if class == nil {
		class = ns.add(text)
	}

	class.uses++
	if class.uses == 1 {
		ns.usedBytes += class.bytes()
	}
	return class
}

// add stores a new name with no references. It returns ns.unknown if the names in use have reached their limit.
func (ns *names) add(text []byte) *name {
	if ns.usedBytes >= maxUsedNameBytes {
		return &ns.unknown
	}

	idleBytes := ns.bytes - ns.usedBytes
	if idleBytes > maxIdleNameBytes {
		maps.DeleteFunc(ns.byText, func(_ string, cached *name) bool { return cached.uses == 0 })
		ns.bytes = ns.usedBytes
	}

	class := &name{text: string(text)}
	ns.byText[class.text] = class
	ns.bytes += class.bytes()
	return class
}

// release drops one reference to a name. After the last one, the name stays cached until add needs the room.
func (ns *names) release(class *name) {
	class.uses--
	if class.uses == 0 {
		ns.usedBytes -= class.bytes()
	}
}
