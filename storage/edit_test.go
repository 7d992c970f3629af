package storage_test

import (
	"testing"
	"time"

	"qserver/storage"
)

// version returns the version of the message with this ID.
func (k *keyTest) version(id uint64) string {
	k.Helper()
	msg, err := k.s.Message(q, id, 100)
	k.ok(err)
	return msg.Version()
}

// edit replaces this version of the job with the key a, and expects exactly this error.
func (k *keyTest) edit(version string, want error) {
	k.Helper()
	if _, err := k.c.ReplaceVersion(q, version, keyed(storage.PutSet, "a", "edited")); err != want {
		k.Fatalf("ReplaceVersion(%q): %v, want %v", version, err, want)
	}
}

func TestReplaceVersion(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		old := k.version(k.set("a", "old"))
		id := k.set("a", "new")
		k.settle()
		k.edit(old, storage.ErrVersionChanged)

		k.edit(k.version(id), nil)
		k.ok(k.c.Commit())
		k.wantJobs("edited")
	})
}

// The changes keep the body, so that comparing it cannot notice them, as if they had come just after the comparison.
func TestReplaceVersionNoticesConcurrentChange(t *testing.T) {
	take := func(k *keyTest) uint64 {
		delivery, _, err := k.c.Reserve(q, storage.ReserveOptions{})
		k.ok(err)
		return delivery.Receipt
	}

	for name, change := range map[string]func(k *keyTest){
		"set":  func(k *keyTest) { k.set("a", "old") },
		"take": func(k *keyTest) { take(k) },
		"cas":  func(k *keyTest) { k.ok(k.c.ReplaceBody(q, take(k), []byte("old"), 0, time.Time{})) },
	} {
		t.Run(name, func(t *testing.T) {
			withKeys(t, func(k *keyTest) {
				version := k.version(k.set("a", "old"))
				k.c.OnWait = func() {
					k.c.OnWait = nil
					change(k)
				}
				k.edit(version, storage.ErrVersionChanged)
			})
		})
	}
}
