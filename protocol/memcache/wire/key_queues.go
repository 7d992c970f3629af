package wire

import "bytes"

// ErrNeedsReceipt rejects a command that would select a reservation of several queues by position, which is defined
// only within one queue.
var ErrNeedsReceipt error = valueError("queue option or= needs a receipt here: add id=RECEIPT")

// Queues yields the key's queues in order of preference: Name, then that of each or= option.
func (k *Key) Queues(yield func(name []byte) bool) {
	if !yield(k.Name) {
		return
	}
	if !k.hasAny(OptOr) {
		return
	}

	_, rest := cutOption(k.Raw) // "/or=low/t=500" for high/or=low/t=500
	for len(rest) > 0 {
		var word []byte
		word, rest = cutOption(rest[1:]) // skips the leading slash
		name, namesQueue := bytes.CutPrefix(word, []byte("or="))
		if !namesQueue {
			continue
		}

		if !yield(unwrapName(name)) {
			return
		}
	}
}
