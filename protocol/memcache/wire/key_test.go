package wire_test

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"qserver/protocol/memcache/wire"
)

func TestKeyOptions(t *testing.T) {
	const get, set, del = wire.GetOptions, wire.SetOptions, wire.DeleteOptions
	q := []byte("q")
	for _, tt := range []struct {
		name, raw string
		allowed   wire.OptionSet
		want      wire.Key
	}{
		{"name", "q", get, wire.Key{Name: q}},
		{"colons", "ns:q:md5:d41d8c", get, wire.Key{Name: []byte("ns:q:md5:d41d8c")}},
		{"UTF-8", "q\xc3\xa9", get, wire.Key{Name: []byte("q\xc3\xa9")}},
		{"raw byte", "\xff", get, wire.Key{Name: []byte("\xff")}},
		{"250 bytes", strings.Repeat("a", 250), get, wire.Key{Name: bytes.Repeat([]byte("a"), 250)}},
		{"braces", "{q}", get, wire.Key{Name: q}},
		{"hash stop", "q|#|", get, wire.Key{Name: q}},
		{"braces and option", "{q}/open", get, wire.Key{Name: q, Options: wire.OptOpen}},
		{"hash stop and option", "q|#|/peek", get, wire.Key{Name: q, Options: wire.OptPeek}},
		{"empty braces are a name", "{}", get, wire.Key{Name: []byte("{}")}},
		{"one brace is a name", "{q", get, wire.Key{Name: []byte("{q")}},
		{"wait", "q/t=500", get, wire.Key{Name: q, Options: wire.OptWait, Wait: 500 * time.Millisecond}},
		{"the largest wait counts", "q/t=5/t=700/t=6", get, wire.Key{Name: q, Options: wire.OptWait, Wait: 700 * time.Millisecond}},
		{"close and open, either way round", "q/open/close", get, wire.Key{Name: q, Options: wire.OptOpen | wire.OptClose}},
		{"close with a wait", "q/close/t=10", get, wire.Key{Name: q, Options: wire.OptClose | wire.OptWait, Wait: 10 * time.Millisecond}},
		{"abort", "q/abort", get, wire.Key{Name: q, Options: wire.OptAbort}},
		{"lease and tag", "q/lease=60/n=7f3a", get, wire.Key{Name: q, Options: wire.OptLease | wire.OptTag, Lease: time.Minute, Tag: []byte("7f3a")}},
		{"batch", "q/batch=10000", get, wire.Key{Name: q, Options: wire.OptBatch, Batch: 10000}},
		{"set", "q/delay=5/pri=0/dedup=a=b/lease=60/trace=00-a7-01", set, wire.Key{Name: q, Options: wire.OptDelay | wire.OptPriority | wire.OptDedup | wire.OptLease | wire.OptTrace, Delay: 5 * time.Second,
			Dedup: []byte("a=b"), Lease: time.Minute, Trace: []byte("00-a7-01")}},
		{"fail", "q/fail", set, wire.Key{Name: q, Options: wire.OptFail}},
		{"fail by receipt with a delay", "q/fail/id=7/delay=5", set,
			wire.Key{Name: q, Options: wire.OptFail | wire.OptReceipt | wire.OptDelay, Receipt: 7, Delay: 5 * time.Second}},
		{"fail by tag with a backoff", "q/n=a/backoff=5/fail", set,
			wire.Key{Name: q, Options: wire.OptFail | wire.OptTag | wire.OptBackoff, Tag: []byte("a"), Delay: 5 * time.Second}},
		{"fail and bury", "q/fail/bury", set, wire.Key{Name: q, Options: wire.OptFail | wire.OptBury}},
		{"info by receipt", "q/info/id=7", get, wire.Key{Name: q, Options: wire.OptInfo | wire.OptReceipt, Receipt: 7}},
		{"info by tag", "q/info/n=a", get, wire.Key{Name: q, Options: wire.OptInfo | wire.OptTag, Tag: []byte("a")}},
		{"largest priority", "q/pri=4294967295", set, wire.Key{Name: q, Options: wire.OptPriority, Priority: 4294967295}},
		{"delete", "q/id=9007199254740991/release=0", del, wire.Key{Name: q, Options: wire.OptReceipt | wire.OptRelease, Receipt: wire.MaxReceipt}},
		{"touch", "q/n=a", wire.TouchOptions, wire.Key{Name: q, Options: wire.OptTag, Tag: []byte("a")}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var got wire.Key
			err := got.Parse([]byte(tt.raw), tt.allowed, false)
			tt.want.Raw = []byte(tt.raw)
			if err != nil || !reflect.DeepEqual(got, tt.want) {
				t.Errorf("%s: got %+v, error %v; want %+v", tt.raw, got, err, tt.want)
			}
		})
	}
}

func TestKeyErrors(t *testing.T) {
	for _, tt := range []struct {
		name, raw string
		allowed   wire.OptionSet
		err       error
	}{
		{"empty", "", wire.GetOptions, wire.ErrFormat},
		{"251 bytes", strings.Repeat("a", 251), wire.GetOptions, wire.ErrFormat},
		{"251 bytes with an option", strings.Repeat("a", 246) + "/open", wire.GetOptions, wire.ErrFormat},
		{"NUL", "a\x00b", wire.GetOptions, wire.ErrFormat},
		{"tab", "a\tb", wire.GetOptions, wire.ErrFormat},
		{"DEL", "a\x7fb", wire.GetOptions, wire.ErrFormat},
		{"CR", "a\rb", wire.GetOptions, wire.ErrFormat},
		{"only options", "/t=5", wire.GetOptions, wire.ErrFormat},
		{"unknown", "q/bogus", wire.GetOptions, wire.ErrOption},
		{"unknown with a value", "q/bogus=1", wire.GetOptions, wire.ErrOption},
		{"upper case", "q/OPEN", wire.GetOptions, wire.ErrOption},
		{"trailing slash", "q/", wire.GetOptions, wire.ErrOption},
		{"doubled slash", "q//open", wire.GetOptions, wire.ErrOption},
		{"braces in front of more", "{q}x/bogus", wire.GetOptions, wire.ErrOption},
		{"slash in braces", "{a/b}", wire.GetOptions, wire.ErrOption},
		{"value on a flag", "q/open=1", wire.GetOptions, wire.ErrOption},
		{"flag for a value", "q/t", wire.GetOptions, wire.ErrOption},
		{"empty wait", "q/t=", wire.GetOptions, wire.ErrOption},
		{"negative wait", "q/t=-1", wire.GetOptions, wire.ErrOption},
		{"wait in an unknown unit", "q/t=1y", wire.GetOptions, wire.ErrOption},
		{"wait over a day", "q/t=86400001", wire.GetOptions, wire.ErrOption},
		{"fractional lease", "q/lease=1.5", wire.GetOptions, wire.ErrOption},
		{"lease over 30 days", "q/lease=2592001", wire.GetOptions, wire.ErrOption},
		{"batch of none", "q/batch=0", wire.GetOptions, wire.ErrOption},
		{"batch too large", "q/batch=10001", wire.GetOptions, wire.ErrOption},
		{"empty tag", "q/n=", wire.GetOptions, wire.ErrOption},
		{"the same twice", "q/open/open", wire.GetOptions, wire.ErrOption},
		{"two tags", "q/n=1/n=2", wire.GetOptions, wire.ErrOption},
		{"peek and open", "q/peek/open", wire.GetOptions, wire.ErrOption},
		{"peek and lease", "q/peek/lease=5", wire.GetOptions, wire.ErrOption},
		{"abort and close", "q/abort/close", wire.GetOptions, wire.ErrOption},
		{"abort and open", "q/open/abort", wire.GetOptions, wire.ErrOption},
		{"close and lease", "q/close/lease=5", wire.GetOptions, wire.ErrOption},
		{"tag and batch", "q/n=1/batch=2", wire.GetOptions, wire.ErrOption},
		{"get's on set", "q/t=5", wire.SetOptions, wire.ErrOption},
		{"set's on get", "q/delay=5", wire.GetOptions, wire.ErrOption},
		{"priority too large", "q/pri=4294967296", wire.SetOptions, wire.ErrOption},
		{"delay over ten years", "q/delay=315360001", wire.SetOptions, wire.ErrOption},
		{"empty dedup", "q/dedup=", wire.SetOptions, wire.ErrOption},
		{"receipt 0", "q/id=0", wire.DeleteOptions, wire.ErrOption},
		{"receipt 2^53", "q/id=9007199254740992", wire.DeleteOptions, wire.ErrOption},
		{"huge receipt", "q/id=99999999999999999999999", wire.DeleteOptions, wire.ErrOption},
		{"two delays", "q/release=1/backoff=1", wire.DeleteOptions, wire.ErrOption},
		{"bury and release", "q/bury/release=1", wire.DeleteOptions, wire.ErrOption},
		{"fail on delete", "q/fail", wire.DeleteOptions, wire.ErrOption},
		{"fail on add", "q/fail", wire.AddOptions, wire.ErrOption},
		{"bury and a delay", "q/fail/bury/delay=1", wire.SetOptions, wire.ErrOption},
		{"two delays of a failure", "q/fail/backoff=1/delay=1", wire.SetOptions, wire.ErrOption},
		{"priority of a failure", "q/fail/pri=1", wire.SetOptions, wire.ErrOption},
		{"lease of a failure", "q/fail/lease=1", wire.SetOptions, wire.ErrOption},
		{"receipt without fail", "q/id=7", wire.SetOptions, wire.ErrOption},
		{"tag without fail", "q/n=a", wire.SetOptions, wire.ErrOption},
		{"bury without fail", "q/bury", wire.SetOptions, wire.ErrOption},
		{"backoff without fail", "q/backoff=1", wire.SetOptions, wire.ErrOption},
		{"receipt without info", "q/id=7", wire.GetOptions, wire.ErrOption},
		{"info and lease", "q/info/lease=5", wire.GetOptions, wire.ErrOption},
		{"info and open", "q/info/open", wire.GetOptions, wire.ErrOption},
		{"info and peek", "q/info/peek", wire.GetOptions, wire.ErrOption},
		{"info with a value", "q/info=1", wire.GetOptions, wire.ErrOption},
		{"empty trace", "q/trace=", wire.SetOptions, wire.ErrOption},
		{"trace of 129 bytes", "q/trace=" + strings.Repeat("a", 129), wire.SetOptions, wire.ErrOption},
		{"trace that is no text", "q/trace=\xe9", wire.SetOptions, wire.ErrOption},
		{"release on touch", "q/release=0", wire.TouchOptions, wire.ErrOption},
		{"kick", "q/kick", 0, wire.ErrOption},
		{"empty job key", "q/key=", wire.JobOptions, wire.ErrOption},
		{"job key of 129 bytes", "q/key=" + strings.Repeat("a", 129), wire.JobOptions, wire.ErrOption},
		{"half a character", "q/group=%c3", wire.JobOptions, wire.ErrOption},
		{"two job keys", "q/key=a/key=b", wire.JobOptions, wire.ErrOption},
		{"limit without a group", "q/key=a/group_limit=1", wire.JobOptions, wire.ErrOption},
		{"empty limit", "q/group=a/group_limit=", wire.JobOptions, wire.ErrOption},
		{"job key of a worker's name", "q/setname/key=a", wire.JobOptions | wire.OptWorker, wire.ErrOption},
		{"job key and a list", "q/key=a/info/or=r", wire.GetOptions, wire.ErrOption},
		{"job key and a dead letter", "q/key=a/dead=1", wire.DeleteOptions, wire.ErrCancel},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var k wire.Key
			if err := k.Parse([]byte(tt.raw), tt.allowed, false); !errors.Is(err, tt.err) {
				t.Errorf("%s: got %v, want %v", tt.raw, err, tt.err)
			}
		})
	}
}

func TestPlainKeyHasNoOptions(t *testing.T) {
	var k wire.Key
	for _, raw := range []string{"a/b", "q/t=5", "{q}/open", "/", "q|#|", "q//"} {
		if err := k.Parse([]byte(raw), wire.GetOptions, true); err != nil || string(k.Name) != raw || k.Options != 0 {
			t.Errorf("%s: got %+v, error %v; want it as the name", raw, k, err)
		}
	}
	if err := k.Parse([]byte("a\tb"), wire.GetOptions, true); !errors.Is(err, wire.ErrFormat) {
		t.Errorf("tab: got %v, want %v", err, wire.ErrFormat)
	}
}

func TestDetachedKeyOutlivesItsLine(t *testing.T) {
	for _, tt := range []struct{ key, tag, dedup, trace string }{
		{key: "{queue}/dedup=K1/trace=T1/delay=5", dedup: "K1", trace: "T1"},
		{key: "{queue}/fail/n=tag", tag: "tag"},
	} {
		var k wire.Key
		line := []byte("set " + tt.key)
		if err := k.Parse(line[4:], wire.SetOptions, false); err != nil {
			t.Fatal(err)
		}
		k.Detach()
		clear(line)
		texts := [...]string{string(k.Raw), string(k.Name), string(k.Tag), string(k.Dedup), string(k.Trace)}
		if want := [...]string{tt.key, "queue", tt.tag, tt.dedup, tt.trace}; texts != want {
			t.Errorf("%s: raw key, name, tag, dedup and trace are %q, want %q", tt.key, texts, want)
		}
	}
}

// FuzzKey checks that an accepted name is never empty, is part of the key, has no options in it and is a key itself, and that no
// option's value is out of range.
func FuzzKey(f *testing.F) {
	for _, s := range []string{"q", "q/t=5/open", "{q}/close/open", "q|#|/n=x", "q/id=1/release=3", "q/dedup=/", "/", "{}", "|#|", "q/pri=4294967296", "q/fail/id=1/bury", "q/info/n=x"} {
		f.Add([]byte(s), uint64(wire.GetOptions))
		f.Add([]byte(s), uint64(wire.SetOptions))
	}
	f.Fuzz(func(t *testing.T, raw []byte, allowed uint64) {
		var k wire.Key
		if k.Parse(raw, wire.OptionSet(allowed), false) != nil {
			return
		}
		if len(raw) > 250 {
			t.Fatalf("%q: accepted %d bytes, want at most 250", raw, len(raw))
		}
		if len(k.Name) == 0 || !bytes.Contains(raw, k.Name) || bytes.IndexByte(k.Name, '/') >= 0 {
			t.Fatalf("%q: got name %q, want a part of the key without a slash", raw, k.Name)
		}
		if k.Options&^wire.OptionSet(allowed) != 0 {
			t.Fatalf("%q: got options %b, want a subset of %b", raw, k.Options, allowed)
		}
		if k.Wait < 0 || k.Lease < 0 || k.Delay < 0 {
			t.Fatalf("%q: got wait %v, lease %v and delay %v, want none negative", raw, k.Wait, k.Lease, k.Delay)
		}
		if k.Batch < 0 || k.Batch > 10000 {
			t.Fatalf("%q: got batch %d, want 0 to 10000", raw, k.Batch)
		}
		if k.Receipt > wire.MaxReceipt {
			t.Fatalf("%q: got receipt %d, want at most MaxReceipt", raw, k.Receipt)
		}
		var name wire.Key
		if err := name.Parse(k.Name, 0, true); err != nil {
			t.Fatalf("%q: the name %q is not a key: %v", raw, k.Name, err)
		}
	})
}

func TestErrOptionIsComparable(t *testing.T) {
	for _, key := range []string{"q/bogus", "q/delay=1", "q/open/open", "q/peek/open"} {
		var k wire.Key
		if err := k.Parse([]byte(key), wire.GetOptions, false); err != wire.ErrOption {
			t.Errorf("%s: got %v, want ErrOption itself", key, err)
		}
	}
}
