package storage_test

import (
	"context"
	"path/filepath"
	"testing"

	"qserver/storage"
)

// wantOneUnread checks a listing and a preview.
func wantOneUnread(t *testing.T, s *storage.Store, state storage.MessageState, f storage.MessageFilter) {
	t.Helper()
	page, err := s.Messages(context.Background(), q, state, f, "", 100)
	if err != nil || page.Unread != 1 {
		t.Errorf("a listing of %v messages with %+v: %d unread, %v, want 1", state, f, page.Unread, err)
	}

	p, err := s.PreviewMessages(t.Context(), q, state, f, storage.PreviewOptions{})
	if err != nil || p.Unread != 1 {
		t.Errorf("a preview of %v messages with %+v: %d unread, %v, want 1", state, f, p.Unread, err)
	}
}

func TestCorruptBodyIsUnread(t *testing.T) {
	for name, size := range map[string]int{"in its row": 100, "in its own block": 3500, "stored apart": 100_000} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir, storage.Options{})
			putMany(t, s, "q", 10, size)
			noErrors(t, s.Close())
			flip(t, filepath.Join(dir, "tree"), "m5 ")

			s = open(t, dir, storage.Options{})
			wantOneUnread(t, s, storage.Ready, storage.MessageFilter{Search: "m5"})

			drainPast(t, s) // sets the corrupt message aside, but its row stays
			wantOneUnread(t, s, storage.Ready, storage.MessageFilter{Live: true, Search: "m5"})
		})
	}
}

func TestBodyWithUnreadableClassIsUnread(t *testing.T) {
	withKeys(t, func(k *keyTest) {
		k.set("a", unreadable)
		k.set("b", "ann")
		k.set("c", `{"job_class":"Other","job_id":"1","arguments":["cut off`)
		wantOneUnread(k.T, k.s, storage.Ready, storage.MessageFilter{Class: "Mail", Search: "ann"})
	})
}
