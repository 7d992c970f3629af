package wire_test

import (
	"errors"
	"testing"
	"time"

	"qserver/protocol/memcache/wire"
)

func TestMetaErrors(t *testing.T) {
	for _, tt := range []struct {
		name   string
		verb   wire.Verb
		args   string
		err    error
		length int64
	}{
		{"mg", wire.VerbMetaGet, "q v c f t h l s k O1 q T60", nil, 0},
		{"no key", wire.VerbMetaGet, "", wire.ErrUnknown, 0},
		{"a flag of another command", wire.VerbMetaGet, "q C5", wire.ErrFlag, 0},
		{"no letter", wire.VerbMetaGet, "q 5", wire.ErrFlag, 0},
		{"a flag twice", wire.VerbMetaGet, "q O1 O2", wire.ErrDuplicateFlag, 0},
		{"a time that is none", wire.VerbMetaGet, "q Tx", wire.ErrToken, 0},
		{"opaque of 33 bytes", wire.VerbMetaGet, "q O123456789012345678901234567890123", wire.ErrOpaque, 0},
		{"ms", wire.VerbMetaSet, "q 5 F4294967295 ME", nil, 5},
		{"ms without a length", wire.VerbMetaSet, "q", wire.ErrLength, 0},
		{"flags too large", wire.VerbMetaSet, "q 5 F4294967296", wire.ErrToken, 5},
		{"unknown mode of ms", wire.VerbMetaSet, "q 5 MI", wire.ErrSetMode, 5},
		{"unknown mode of ma", wire.VerbMetaArithmetic, "q MS", wire.ErrArithmeticMode, 0},
		{"mode in lower case", wire.VerbMetaArithmetic, "q Md", nil, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var m wire.Meta
			if err := m.Parse(tt.verb, []byte(tt.args)); !errors.Is(err, tt.err) || m.Length != tt.length {
				t.Errorf("%s: got error %v, length %d; want %v, %d", tt.args, err, m.Length, tt.err, tt.length)
			}
		})
	}
}

func TestMetaKey(t *testing.T) {
	for _, tt := range []struct {
		name, args string
		plain      bool
		queue      string
		err        error
	}{
		{"as sent", "q/delay=5", false, "q", nil},
		{"options in L", "q Ldelay=5,pri=3", false, "q", nil},
		{"wrong option in L", "q Lbogus", false, "", wire.ErrOption},
		{"base64", "cQ== b", false, "q", nil},
		{"base64 and L", "cQ== b Ldelay=5", false, "q", nil},
		{"not base64", "c b", false, "", wire.ErrKeyEncoding},
		{"base64 of a blank", "IA== b", false, "", wire.ErrFormat},
		{"L is for proxies only where keys are plain", "q/x Lpath", true, "q/x", nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var m wire.Meta
			var k wire.Key
			if err := m.Parse(wire.VerbMetaDebug, []byte(tt.args)); err != nil {
				t.Fatal(err)
			}
			err := m.ParseKey(&k, wire.SetOptions, tt.plain)
			if !errors.Is(err, tt.err) || err == nil && string(k.Name) != tt.queue {
				t.Errorf("%s: got %q, error %v; want %q, %v", tt.args, k.Name, err, tt.queue, tt.err)
			}
		})
	}
}

func TestMetaReply(t *testing.T) {
	it := &wire.Item{Receipt: 7, Flags: 3, Redelivered: true, Age: 90 * time.Second, Lease: 1500 * time.Millisecond, Size: 5}
	for _, tt := range []struct {
		args string
		it   *wire.Item
		want string
	}{
		{"q v", it, "HD\r\n"},
		{"q s t l h f c O1 k", it, "HD s5 t2 l90 h1 f3 c7 O1 kq\r\n"},
		{"cQ== b k", it, "HD kcQ== b\r\n"},
		{"q t h", &wire.Item{}, "HD t-1 h0\r\n"},
		{"q c k O1", nil, "HD kq O1\r\n"},
	} {
		var m wire.Meta
		if err := m.Parse(wire.VerbMetaGet, []byte(tt.args)); err != nil {
			t.Fatal(err)
		}
		if got := string(m.AppendReply(nil, "HD", tt.it)); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.args, got, tt.want)
		}
	}
}

func TestMetaParserAllocatesNothing(t *testing.T) {
	for _, tt := range []struct {
		verb wire.Verb
		args string
	}{
		{wire.VerbMetaGet, "queue v c f t h l s k Oopaque T60 q Lt=500"},
		{wire.VerbMetaSet, "queue 200 T60 F5 c b k O1 MS Lpri=3"},
		{wire.VerbMetaDelete, "queue C12345 I T5 q"},
		{wire.VerbMetaArithmetic, "queue/kick D100 v"},
	} {
		var m wire.Meta
		var err error
		args := []byte(tt.args)
		if n := testing.AllocsPerRun(100, func() { err = m.Parse(tt.verb, args) }); err != nil || n != 0 {
			t.Errorf("%s: got %v allocations, error %v; want none", tt.args, n, err)
		}
	}
}

// FuzzMeta checks that whatever a meta command says, its key is a key or an error, and that the reply is one line no longer than
// the command and the numbers that it asks for.
func FuzzMeta(f *testing.F) {
	for _, s := range []string{"q v c k O1", "q 5 T60 F5 c b k O1 MS Lpri=3", "Zm9v b k v", "q C5 I T2", "q Md D100 v", "q Lt=5,open q"} {
		f.Add([]byte(s), byte(0))
	}
	verbs := []wire.Verb{wire.VerbMetaGet, wire.VerbMetaSet, wire.VerbMetaDelete, wire.VerbMetaArithmetic, wire.VerbMetaDebug}
	var m wire.Meta
	f.Fuzz(func(t *testing.T, args []byte, verb byte) {
		if m.Parse(verbs[int(verb)%len(verbs)], args) != nil {
			return
		}
		var k wire.Key
		if err := m.ParseKey(&k, wire.GetOptions|wire.SetOptions, false); err == nil && (len(k.Name) == 0 || len(k.Name) > 250) {
			t.Fatalf("%q: name %q", args, k.Name)
		}
		reply := m.AppendReply(nil, "HD", &wire.Item{Receipt: wire.MaxReceipt, Flags: 1<<32 - 1, Age: 1 << 62, Lease: 1 << 62, Size: 1 << 62})
		if len(reply) > len(args)+6*21+8 {
			t.Fatalf("%q: reply %q", args, reply)
		}
	})
}
