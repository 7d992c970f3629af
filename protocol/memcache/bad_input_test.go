package memcache_test

import (
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

const (
	format  = "CLIENT_ERROR bad command line format\r\n"
	version = "VERSION 1.2.3\r\n"
	chunk   = "CLIENT_ERROR bad data chunk\r\n"
	large   = "SERVER_ERROR object too large for cache\r\n"
	usage   = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]\r\n"
)

// TestBadInput sends each odd input whole, byte by byte and in random pieces. Each runs
// with a message in queue victim that must survive, and where the connection lives on it must be in step.
func TestBadInput(t *testing.T) {
	s := start(t, tcp, func(s *memcache.Server, o *storage.Options) { s.MaxItemSize, o.Sync = 1024, storage.SyncNever })
	k250, k251 := repeat("k", 250), repeat("k", 251)
	for _, tt := range []struct {
		name, in, want string
		closed         bool
	}{
		{"empty line", "\r\n", "ERROR\r\n", false},
		{"unknown verb", "foo\r\nversion\r\n", "ERROR\r\n" + version, false},
		{"upper case get", "GET a\r\n", "END\r\n", false},
		{"upper case set", "SET q 0 0 3\r\nabc\r\n", "STORED\r\n", false},
		{"get without key", "get\r\n", "ERROR\r\n", false},
		{"get and a blank", "get \r\n", "ERROR\r\n", false},
		{"get K250", "get " + k250 + "\r\n", "END\r\n", false},
		{"get K251", "get " + k251 + "\r\n", format, false},
		{"get a K251", "get a " + k251 + "\r\n", format, false},
		{"set K251", "set " + k251 + " 0 0 1\r\nx\r\nversion\r\n", format + version, false},
		{"set K251 with a command for a body", "set " + k251 + " 0 0 11\r\nflush_all\r\n\r\n", format, false},
		{"length missing", "set a 0 0\r\nhello\r\n", format, true},
		{"only the verb", "set\r\n", format, true},
		{"length -1", "set a 0 0 -1\r\nflush_all\r\n", format, true},
		{"length -0", "set a 0 0 -0\r\n\r\n", format, true},
		{"length 2147483646", "set a 0 0 2147483646\r\n", format, true},
		{"length 2147483647", "set a 0 0 2147483647\r\n", format, true},
		{"length 2147483648", "set a 0 0 2147483648\r\n", format, true},
		{"length 4294967295", "set a 0 0 4294967295\r\n", format, true},
		{"length 4294967296", "set a 0 0 4294967296\r\nversion\r\n", format, true},
		{"length 2^63", "set a 0 0 9223372036854775808\r\nversion\r\n", format, true},
		{"length 2^64-1", "set a 0 0 18446744073709551615\r\nversion\r\n", format, true},
		{"length of 23 nines", "set a 0 0 99999999999999999999999\r\nversion\r\n", format, true},
		{"length 0x10", "set a 0 0 0x10\r\nversion\r\n", format, true},
		{"length 1e3", "set a 0 0 1e3\r\nversion\r\n", format, true},
		{"length abc", "set a 0 0 abc\r\nversion\r\n", format, true},
		{"length 3x", "set a 0 0 3x\r\nabc\r\n", format, true},
		{"length 3.0", "set a 0 0 3.0\r\nabc\r\n", format, true},
		{"length +5", "set a 0 0 +5\r\nhello\r\n", format, true},
		{"length 00000003", "set a 0 0 00000003\r\nabc\r\n", "STORED\r\n", false},
		{"length of 11 digits", "set a 0 0 00000000003\r\nabc\r\n", format, true},
		{"length 2147483645", "set a 0 0 2147483645\r\nabc", large, true},
		{"just over 256 MiB", "set a 0 0 268435457\r\nabc", large, true},
		{"one byte over the limit", "set a 0 0 1025\r\n" + repeat("x", 1025) + "\r\nversion\r\n", large + version, false},
		{"at the limit", "set a 0 0 1024\r\n" + repeat("x", 1024) + "\r\n", "STORED\r\n", false},
		{"too large for a queue with messages", "set victim 0 0 2048\r\n" + repeat("x", 2048) + "\r\n", large, false},
		{"empty body", "set z 0 0 0\r\n\r\nget z\r\n", "STORED\r\nVALUE z 0 0\r\n\r\nEND\r\n", false},
		{"body longer than said", "set a 0 0 3\r\nabcdef\r\nversion\r\n", chunk, true},
		{"body shorter than said", "set a 0 0 10\r\nabc\r\nget a\r\nversion\r\n", "STORED\r\n" + version, false},
		{"abcX", "set q 0 0 3\r\nabcX\r\n", chunk, true},
		{"abc CR CR LF", "set q 0 0 3\r\nabc\r\r\n", chunk, true},
		{"ab CR LF CR LF", "set q 0 0 3\r\nab\r\n\r\n", chunk, true},
		{"body ends in LF only", "set q 0 0 3\r\nabc\nversion\r\n", chunk, true},
		{"line ends in LF only", "version\nget a\nset a 0 0 1\nx\r\n", version + "END\r\nSTORED\r\n", false},
		{"two CRs", "version\r\r\n", "ERROR\r\n", false},
		{"CRLF and NUL in a body", "set a 0 0 5\r\n\r\n\x00\r\n\r\nget a\r\n", "STORED\r\nVALUE a 0 5\r\n\r\n\x00\r\n\r\nEND\r\n", false},
		{"NUL in a key", "set a\x00b 0 0 1\r\nx\r\n", format, false},
		{"NUL in a key, length unreadable", "set a\x00b 0 0 x\r\nx\r\n", format, true},
		{"tab in a key", "set a\tb 0 0 1\r\nx\r\n", format, false},
		{"DEL in a key", "set a\x7fb 0 0 1\r\nx\r\n", format, false},
		{"tab in a get", "get a\tb\r\n", format, false},
		{"UTF-8 key", "set q\xc3\xa9 0 0 1\r\nx\r\nget q\xc3\xa9\r\n", "STORED\r\nVALUE q\xc3\xa9 0 1\r\nx\r\nEND\r\n", false},
		{"bare CR in a line", "get a\rb\r\n", format, false},
		{"flags -1", "set a -1 0 1\r\nx\r\n", format, false},
		{"flags 4294967295", "set a 4294967295 0 1\r\nx\r\nget a\r\n", "STORED\r\nVALUE a 4294967295 1\r\nx\r\nEND\r\n", false},
		{"flags 4294967296", "set a 4294967296 0 1\r\nx\r\n", format, false},
		{"exptime -1", "set a 0 -1 1\r\nx\r\nget a\r\n", "STORED\r\nEND\r\n", false},
		{"exptime abc", "set a 0 abc 1\r\nx\r\n", format, false},
		{"exptime 2^31", "set a 0 2147483648 1\r\nx\r\nget a\r\n", "STORED\r\nVALUE a 0 1\r\nx\r\nEND\r\n", false},
		{"exptime 2^63", "set a 0 9223372036854775808 1\r\nx\r\n", format, false},
		{"noreply set, then get", "set a 0 0 1 noreply\r\nx\r\nget a\r\n", "VALUE a 0 1\r\nx\r\nEND\r\n", false},
		{"noreply and too large", "set a 0 0 2048 noreply\r\n" + repeat("x", 2048) + "\r\n", "", true},
		{"noreply and a bad length", "set a 0 0 x noreply\r\nversion\r\n", "", true},
		{"noreply for a length", "set a 0 0 noreply\r\nversion\r\n", "", true},
		{"noreply and K251", "set " + k251 + " 0 0 11 noreply\r\nflush_all\r\n\r\n", "", true},
		{"noreply and a body too long", "set a 0 0 3 noreply\r\nabcdef\r\nversion\r\n", "", true},
		{"norepl", "set a 0 0 1 norepl\r\nx\r\n", format, false},
		{"NOREPLY", "set a 0 0 1 NOREPLY\r\nx\r\n", format, false},
		{"words after noreply", "set a 0 0 1 noreply x\r\nx\r\n", "ERROR\r\n", false},
		{"more words after noreply", "set a 0 0 1 noreply x y z\r\nx\r\n", "ERROR\r\n", false},
		{"delete nope", "delete nope\r\n", "NOT_FOUND\r\n", false},
		{"delete d 0", "delete d 0\r\n", "NOT_FOUND\r\n", false},
		{"delete d 0 noreply", "delete d 0 noreply\r\n", "", false},
		{"delete d noreply", "delete d noreply\r\n", "", false},
		{"delete d 5", "delete d 5\r\n", usage, false},
		{"delete d junk", "delete d junk\r\n", usage, false},
		{"delete d 0 junk", "delete d 0 junk\r\n", usage, false},
		{"delete", "delete\r\n", "ERROR\r\n", false},
		{"delete K251", "delete " + k251 + "\r\n", format, false},
		{"cas without unique", "cas a 0 0 1\r\nx\r\n", format, false},
		{"cas with abc", "cas a 0 0 1 abc\r\nx\r\n", format, false},
		{"incr on a queue", "incr victim 1\r\n", "NOT_FOUND\r\n", false},
		{"incr by -1", "incr a -1\r\n", "CLIENT_ERROR invalid numeric delta argument\r\n", false},
		{"incr by 2^64", "incr a 18446744073709551616\r\n", "CLIENT_ERROR invalid numeric delta argument\r\n", false},
		{"the same name 1000 times", "set a 0 0 1 noreply\r\n1\r\nset a 0 0 1 noreply\r\n2\r\nget" + repeat(" a", 1000) + "\r\n", "VALUE a 0 1\r\n1\r\nEND\r\n", false},
		{"over 8 KiB without newline", repeat("x", 8194), "CLIENT_ERROR line too long\r\n", true},
		{"over 8 KiB in one line", "set " + repeat("x", 8200) + "\r\n", "CLIENT_ERROR line too long\r\n", true},
		{"get over 64 KiB without newline", "get " + repeat("a ", 32770), "CLIENT_ERROR line too long\r\n", true},
		{"get of 64 KiB", "get" + repeat(" a", 32766) + "\r\n", "END\r\n", false},
		{"8,000 x A", repeat("A", 8000) + "\r\nversion\r\n", "ERROR\r\n" + version, false},
		{"TLS hello", "\x16\x03\x01\x02\x00\x01\x00", "", true},
		{"GET / HTTP/1.1", "GET / HTTP/1.1\r\nHost: a\r\n\r\nset pwned 0 0 1\r\nx\r\n", "", true},
		{"PUT", "PUT /x HTTP/1.1\r\n", "", true},
		{"OPTIONS", "OPTIONS * HTTP/1.1\r\n", "", true},
		{"DELETE", "DELETE /x HTTP/1.1\r\n", "", true},
		{"HTTP/2 preface", "PRI * HTTP/2.0\r\n", "", true},
		{"lower-case get is unaffected", "get a HTTP/1.1\r\n", "CLIENT_ERROR unknown queue option (see -key-options): \"1.1\" is not an option\r\n", false},
		{"POST with a set", "POST /x HTTP/1.1\r\nHost: a\r\n\r\nset pwned 0 0 1\r\nx\r\n", "", true},
		{"POST", "POST\r\n", "", true},
		{"Host", "Host: a\r\n", "", true},
		{"leading space", " get a\r\n", "END\r\n", false},
		{"trailing spaces", "get a   \r\nversion  \r\n", "END\r\n" + version, false},
		{"three commands in one packet", "version\r\nget a\r\nfoo\r\n", version + "END\r\nERROR\r\n", false},
		{"version foo", "version foo\r\n", version, false},
		{"quit foo", "quit foo\r\nversion\r\n", "", true},
		{"shutdown", "shutdown\r\n", "ERROR\r\n", false},
		{"flush_all", "flush_all\r\n", "CLIENT_ERROR flush_all not allowed\r\n", false},
		{"flush_all -1", "flush_all -1\r\n", "CLIENT_ERROR flush_all not allowed\r\n", false},
		{"stats bogus", "stats bogus\r\n", "END\r\n", false},
		{"stats reset", "stats reset\r\n", "RESET\r\n", false},
		{"verbosity", "verbosity\r\n", "ERROR\r\n", false},
		{"verbosity 1", "verbosity 1\r\n", "OK\r\n", false},
		{"version and two LFs", "version\n\n\n", version + "ERROR\r\nERROR\r\n", false},
		{"mn", "mn\r\n", "MN\r\n", false},
		{"mg", "mg\r\n", "ERROR\r\n", false},
		{"ms a -1", "ms a -1\r\n", format, true},
		{"ms", "ms\r\n", format, true},
		{"ms a", "ms a\r\n", format, true},
		{"ms a T0 5", "ms a T0 5\r\nhello\r\n", format, true},
		{"ms K251", "ms " + k251 + " 11\r\nflush_all\r\n\r\n", format, false},
		{"ms too large", "ms a 1025 q k O1\r\n" + repeat("x", 1025) + "\r\nmn\r\n", large + "MN\r\n", false},
		{"ms far too large", "ms a 268435457\r\nabc", large, true},
		{"ms with a body too long", "ms a 3\r\nabcdef\r\n", chunk, true},
		{"ms with an unknown flag", "ms a 11 z\r\nflush_all\r\n\r\n", "CLIENT_ERROR invalid flag\r\n", false},
		{"mg with a key of NUL", "mg a\x00b v\r\n", format, false},
		{"mg with a key of NUL in base64", "mg AA== b v\r\n", format, false},
		{"me", "me\r\n", format, false},
		{"md", "md\r\n", "ERROR\r\n", false},
		{"ma", "ma\r\n", "ERROR\r\n", false},
		{"NUL", "\x00\r\n", "ERROR\r\n", false},
		{"FF FE", "\xff\xfe\r\n", "ERROR\r\n", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := s.with(t)
			for way, size := range splits(1) {
				s.dial().do("set victim 0 0 1\r\nv\r\n", "STORED\r\n")
				c := s.dial()
				c.sendSplit(tt.in, size)
				c.want(tt.want)
				if tt.closed {
					c.wantEnd()
				} else {
					c.wantOpen()
				}
				if got := s.queue("victim"); got.Items != 1 || got.Ready != 1 {
					t.Errorf("%s: victim: got %+v, want its one message", way, got)
				}
				if _, there := s.store.Queue([]byte("pwned")); there {
					t.Errorf("%s: a body was run as a command", way)
				}
				if _, err := s.store.PurgeAll(); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func TestSilentPeersAreClosedAtTheConnectionLimit(t *testing.T) {
	for _, tt := range []struct{ name, in string }{
		{"2,047 bytes without newline", repeat("x", 2047)},
		{"silent connection", ""},
		{"stuck in a body", "set a 0 0 100\r\nabc"},
		{"stuck in a swallowed body", "set a\x01 0 0 131072\r\nabc"},
		{"stuck in a binary header", "\x80\x01"},
		{"stuck in a binary key", binaryRequest(0x00, nil, "queue", "", 0, 0)[:26]},
		{"stuck in a binary body", binaryRequest(0x01, make([]byte, 8), "a", "value", 0, 0)[:36]},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(s *memcache.Server, _ *storage.Options) { s.MaxConns = 1 }, func(t *testing.T, s *server) {
				c := s.dial()
				c.send(tt.in)
				sleep(9.5)
				select {
				case <-c.done:
					t.Fatal("closed within 10 s")
				default:
				}
				sleep(2) // stalls are checked once a second
				synctest.Wait()
				c.take(100) // a refused body has had its answer
				c.wantEnd()
				if got := s.queue("a").TotalItems; got != 0 {
					t.Errorf("got %d messages, want none", got)
				}
			})
		})
	}
}

func TestStallsAfterACommandAreAllowed(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		line, body := s.dial(), s.dial()
		line.wantOpen()
		body.wantOpen()
		line.send("vers")
		body.send("set a 0 0 5\r\nab")
		sleep(3600)
		line.do("ion\r\n", version)
		body.do("cde\r\n", "STORED\r\n")
	})
}

func TestHalfCloseAfterACommand(t *testing.T) {
	s := start(t, tcp, nil)
	c := s.dial()
	c.send("version\r\nget q\r\n")
	c.want(version + "END\r\n")
	c.close()
	c = s.dial()
	c.send("get q/t=60000\r\n")
	c.nc.(tcpStream).CloseWrite()
	c.want("END\r\n")
	c.wantEnd()
}

func TestHalfCloseInABody(t *testing.T) {
	s := start(t, tcp, nil)
	c := s.dial()
	c.send("set q 0 0 10\r\nabc")
	c.close()
	if got := s.queue("q").TotalItems; got != 0 {
		t.Errorf("got %d messages, want none", got)
	}
}
