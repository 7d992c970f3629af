package storage_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"qserver/storage"
	"qserver/storage/settings"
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

// editBody edits the message with this version, and expects exactly this error.
func (k *keyTest) editBody(version, dedup string, want error) {
	k.Helper()
	_, err := k.c.ReplaceVersion(q, version, storage.PutRequest{Body: []byte("edited"), Dedup: []byte(dedup)})
	if err != want {
		k.Fatalf("the edit of %q: %v, want %v", version, err, want)
	}
	k.ok(k.c.Commit())
}

// A job comes due during its edit, whose request is then repeated with and without its dedup ID.
func TestEditReplacesOnce(t *testing.T) {
	for _, key := range []string{"", "a"} {
		for _, delay := range []time.Duration{0, time.Second, 5 * time.Minute} {
			t.Run(fmt.Sprint(key, delay), func(t *testing.T) {
				inEveryPlace(t, func(k *keyTest) {
					version := k.version(k.setLater(key, "old", delay))
					k.settle()
					k.sleep(time.Minute)

					k.editBody(version, "press", nil)
					k.editBody(version, "press", nil)
					k.editBody(version, "", storage.ErrVersionChanged)
					if delay > time.Minute {
						k.wantNoDelivery()
						k.sleep(delay)
					}
					k.wantJobs("edited")
				})
			})
		}
	}
}

func TestEditOfTakenJob(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		version := k.version(k.set("", "old"))
		k.settle()
		job := k.lease()
		k.editBody(version, "", storage.ErrVersionChanged)

		k.ok(k.c.Ack(q, job), k.c.Commit())
		k.editBody(version, "", storage.ErrVersionChanged)
		k.wantJobs()
	})
}

func TestEditOfDeadLetter(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		id, err := k.c.ImportDeadLetter(q, keyed(storage.PutSet, "a", "old"), 1, []byte("failed"))
		k.ok(err, k.c.Commit())
		version := k.version(id)

		k.set("a", "newer")
		k.settle()
		k.editBody(version, "", storage.ErrVersionChanged)
		job := k.lease()
		k.editBody(version, "", storage.ErrVersionChanged)
		k.ok(k.c.Ack(q, job), k.c.Commit())

		k.editBody(version, "", nil)
		k.wantTaken("a")
		k.wantJobs("edited")
		k.editBody(version, "", storage.ErrVersionChanged)
	})
}

// Each change comes after the original has been read, while the search for its key waits for the disk.
func TestReplaceVersionNoticesConcurrentChange(t *testing.T) {
	take := func(k *keyTest) uint64 {
		delivery, _, err := k.c.Reserve(q, storage.ReserveOptions{})
		k.ok(err)
		return delivery.Receipt
	}

	for name, change := range map[string]func(k *keyTest){
		"set":  func(k *keyTest) { k.set("a", "new") },
		"take": func(k *keyTest) { take(k) },
		"cas":  func(k *keyTest) { k.ok(k.c.ReplaceBody(q, take(k), []byte("new"), 0, time.Time{})) },
	} {
		t.Run(name, func(t *testing.T) {
			changes := 0
			inEveryPlace(t, func(k *keyTest) {
				version := k.version(k.set("a", "old"))
				k.settle()

				var want error
				k.c.OnWait = func() { // before the read
					k.c.OnWait = func() {
						k.c.OnWait = nil
						change(k)
						changes++
						want = storage.ErrVersionChanged
					}
				}
				_, err := k.c.ReplaceVersion(q, version, keyed(storage.PutSet, "a", "edited"))
				k.c.OnWait = nil
				if err != want {
					k.Errorf("ReplaceVersion: %v, want %v", err, want)
				}
			})
			if changes == 0 {
				t.Error("no search has waited for the disk")
			}
		})
	}
}

// The edited job would go behind the later jobs of its group. A dead letter has already lost its place.
func TestEditKeepsOrderOfGroup(t *testing.T) {
	inEveryPlace(t, func(k *keyTest) {
		putOrdered := func(body string) uint64 {
			job := keyed(storage.PutSet, "", body)
			job.Group, job.GroupLimit = "order7", settings.GroupOrdered
			return k.try(job, nil)
		}
		edit := func(id uint64) error {
			k.settle()
			_, err := k.c.ReplaceVersion(q, k.version(id), storage.PutRequest{Body: []byte("edited")})
			k.ok(k.c.Commit())
			return err
		}

		paid := putOrdered("paid")
		putOrdered("shipped")
		if err := edit(paid); !errors.Is(err, storage.ErrBadOption) {
			k.Fatalf("the edit of a ready job: %v, want a refusal", err)
		}

		retry := storage.PutRequest{Body: []byte("paid"), Delay: time.Hour, Unset: storage.UnsetPriority}
		k.ok(k.c.RetryInPlace(q, k.lease().Receipt, retry, []byte("failed")), k.c.Commit())
		if err := edit(paid); !errors.Is(err, storage.ErrBadOption) {
			k.Fatalf("the edit of a retry: %v, want a refusal", err)
		}
		k.wantNoDelivery()

		k.sleep(time.Hour)
		buryFirst(k.T, k.c, "failed")
		k.ok(k.c.Commit(), edit(paid))
		k.wantJobs("shipped", "edited")
	})
}
