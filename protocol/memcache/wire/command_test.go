package wire_test

import (
	"bytes"
	"errors"
	"testing"

	"qserver/protocol/memcache/wire"
)

const maxItem = 64 << 20

// parse parses a whole line of classic text.
func parse(c *wire.Command, line []byte) error {
	c.Parse(line)
	switch c.Verb {
	case wire.VerbSet:
		return c.ParseStore(wire.SetOptions, false, maxItem)
	case wire.VerbAdd:
		return c.ParseStore(wire.AddOptions, false, maxItem)
	case wire.VerbReplace, wire.VerbAppend, wire.VerbPrepend, wire.VerbCas:
		return c.ParseStore(0, false, maxItem)
	case wire.VerbGat, wire.VerbGats:
		_, err := c.ParseGat()
		return err
	case wire.VerbDelete:
		return c.ParseDelete(false)
	case wire.VerbTouch:
		return c.ParseTouch(false)
	case wire.VerbIncr, wire.VerbDecr:
		return c.ParseDelta(false)
	case wire.VerbVerbosity:
		return c.ParseVerbosity()
	case wire.VerbFlushAll:
		return c.ParseFlushAll()
	case wire.VerbFlush:
		return c.ParseFlush(false)
	}
	return nil
}

func TestCommandErrors(t *testing.T) {
	for _, tt := range []struct {
		line    string
		err     error
		length  int64
		noReply bool
	}{
		{"set q 0 0 5", nil, 5, false},
		{"set q 0 0 5 noreply", nil, 5, true},
		{"SET  q  0  0  5  ", nil, 5, false},
		{"set q 0 0", wire.ErrLength, 0, false},
		{"set q 0 0 -1", wire.ErrLength, 0, false},
		{"set q 0 0 00000000005 noreply", wire.ErrLength, 0, true},
		{"set q 0 0 2147483645", wire.ErrTooLarge, 2147483645, false},
		{"set q 0 0 2147483646", wire.ErrLength, 0, false},
		{"set q 0 0 4294967296", wire.ErrLength, 0, false},
		{"set q 4294967295 0 5", nil, 5, false},
		{"set q 4294967296 0 5", wire.ErrFormat, 5, false},
		{"set q 0 x 5", wire.ErrFormat, 5, false},
		{"set q 0 0 5 NOREPLY", wire.ErrFormat, 5, false},
		{"set q 0 0 5 noreply x", wire.ErrUnknown, 5, false},
		{"set q/bogus 0 0 5 noreply", wire.ErrOption, 5, true},
		{"replace q/delay=5 0 0 5", wire.ErrOption, 5, false},
		{"set q/fail 0 0 65536", nil, 65536, false},
		{"set q/fail 0 0 65537 noreply", wire.ErrTooLarge, 65537, true},
		{"add q/fail 0 0 5", wire.ErrOption, 5, false},
		{"cas q 0 0 5 7 noreply", nil, 5, true},
		{"cas q 0 0 5", wire.ErrFormat, 5, false},
		{"cas q 0 0 5 18446744073709551616", wire.ErrFormat, 5, false},
		{"gat 5 q", nil, 0, false},
		{"gat 5", wire.ErrUnknown, 0, false},
		{"gat x q", wire.ErrExptime, 0, false},
		{"delete q", nil, 0, false},
		{"delete q 0 noreply", nil, 0, true},
		{"delete q 5", wire.ErrDeleteUsage, 0, false},
		{"delete q 5 noreply", wire.ErrDeleteUsage, 0, true},
		{"delete", wire.ErrUnknown, 0, false},
		{"touch q 60 noreply", nil, 0, true},
		{"touch q", wire.ErrUnknown, 0, false},
		{"touch q -1", wire.ErrExptime, 0, false},
		{"incr q 18446744073709551615", nil, 0, false},
		{"incr q 18446744073709551616", wire.ErrDelta, 0, false},
		{"decr q 1 x", wire.ErrFormat, 0, false},
		{"incr q/kick 10 noreply", nil, 0, true},
		{"incr q/kick -1", wire.ErrDelta, 0, false},
		{"decr q/kick 1", wire.ErrOption, 0, false},
		{"verbosity 1 noreply", nil, 0, true},
		{"verbosity", wire.ErrUnknown, 0, false},
		{"flush_all 0", nil, 0, false},
		{"flush_all 10", wire.ErrExptime, 0, false},
		{"flush_all noreply", nil, 0, true},
		{"flush q", nil, 0, false},
		{"flush", wire.ErrUnknown, 0, false},
	} {
		t.Run(tt.line, func(t *testing.T) {
			var c wire.Command
			if err := parse(&c, []byte(tt.line)); !errors.Is(err, tt.err) || c.Length != tt.length || c.NoReply != tt.noReply {
				t.Errorf("got error %v, length %d, noreply %v; want %v, %d, %v", err, c.Length, c.NoReply, tt.err, tt.length, tt.noReply)
			}
		})
	}
}

func TestVerbs(t *testing.T) {
	for _, tt := range []struct {
		line  string
		verb  wire.Verb
		upper bool
	}{
		{"get q", wire.VerbGet, false}, {"  get q", wire.VerbGet, false}, {"GET q", wire.VerbGet, true}, {"DUMP_STATS", wire.VerbDumpStats, true},
		{"mg q v", wire.VerbMetaGet, false}, {"", wire.VerbNone, false}, {"getq", wire.VerbUnknown, false},
		{"GET / HTTP/1.1", wire.VerbHTTP, true}, {"POST", wire.VerbHTTP, false}, {"Host: a", wire.VerbHTTP, false}, {"get HTTP/1.1", wire.VerbGet, false},
	} {
		var c wire.Command
		if c.Parse([]byte(tt.line)); c.Verb != tt.verb || c.Upper != tt.upper {
			t.Errorf("%q: got verb %d, upper %v; want %d, %v", tt.line, c.Verb, c.Upper, tt.verb, tt.upper)
		}
	}
}

func TestCommandParserAllocatesNothing(t *testing.T) {
	for _, text := range []string{
		"set queue 5 60 200 noreply", "set queue/delay=5/pri=3/dedup=K/lease=5/trace=T 5 60 200", "set queue/fail/id=12345 0 0 200", "SET queue 5 60 200", "cas queue 5 60 200 9007199254740991 noreply",
		"delete queue/id=12345 0 noreply", "touch queue/n=tag 60", "incr queue/kick 1",
	} {
		var c wire.Command
		var err error
		line := []byte(text)
		if n := testing.AllocsPerRun(100, func() { err = parse(&c, line) }); err != nil || n != 0 {
			t.Errorf("%s: got %v allocations, error %v; want none", line, n, err)
		}
	}
}

// FuzzCommand checks that a length is in range whenever it is known, that no parsed part is outside the line, and that more
// blanks between words change nothing.
func FuzzCommand(f *testing.F) {
	for _, s := range []string{
		"set q 0 0 5", "set q 0 0 5 noreply", "cas q 1 2 3 4 noreply", "get a b c", "delete q 0 noreply", "touch q 60", "flush_all 0 noreply",
		"incr q 18446744073709551616", "SET q/delay=5 4294967296 -1 2147483646", "  gat  10  q  ", "GET / HTTP/1.1", "Host: a", "verbosity 1", "",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		if bytes.IndexByte(line, '\n') >= 0 {
			return
		}
		var c, spread wire.Command
		err := parse(&c, line)
		if got := parse(&spread, append(bytes.ReplaceAll(line, []byte(" "), []byte("  ")), ' ')); got != err || spread.Verb != c.Verb || spread.NoReply != c.NoReply {
			t.Fatalf("%q: got %v, with more blanks %v", line, err, got)
		}
		if c.Length < 0 || c.Length > wire.MaxLength || err == nil && c.Length > maxItem {
			t.Fatalf("%q: length %d, error %v", line, c.Length, err)
		}
		if len(c.Key.Raw) > len(line) || len(c.Key.Name) > len(c.Key.Raw) {
			t.Fatalf("%q: key %+v", line, c.Key)
		}
	})
}
