package memcache_test

import (
	"testing"
	"testing/synctest"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestDeleteAfterRefusedEnqueue(t *testing.T) {
	const refused, ack = "set q 0 0 1\r\nx\r\n", "delete q\r\n"
	const get, set, del = 0, 1, 4
	for _, tt := range []struct {
		name, get, then string
		mode            storage.PlainAcks
		acks            bool
	}{
		{name: "text", get: "get q\r\n", then: refused + ack},
		{name: "too large", get: "get q\r\n", then: "set q 0 0 200000\r\n" + repeat("x", 200_000) + "\r\n" + ack},
		{name: "meta", get: "mg q v\r\n", then: "ms q 1\r\nx\r\nmd q\r\n"},
		{name: "binary", get: binaryRequest(get, nil, "q", "", 0, 0),
			then: binaryRequest(set, make([]byte, 8), "q", "x", 0, 0) + binaryRequest(del, nil, "q", "", 0, 0)},

		{name: "second delete", get: "get q\r\n", then: refused + ack + ack, acks: true},
		{name: "other queue", get: "get q\r\n", then: "append r 0 0 1\r\nx\r\n" + ack, acks: true},
		{name: "miss of add", get: "get q\r\n", then: "add q 0 0 1\r\nx\r\n" + ack, acks: true},
		{name: "tag", get: "get q/n=a\r\n", then: refused + "delete q/n=a\r\n", acks: true},
		{name: "unguarded", get: "get q\r\n", then: refused + ack, mode: storage.DeleteOldest, acks: true},
	} {
		configure := func(s *memcache.Server, o *storage.Options) { s.MaxItemSize, o.PlainAcks = 10, tt.mode }
		bubble(t, configure, func(t *testing.T, s *server) {
			s.dial().do(refused, "STORED\r\n")
			s.set("q", "max_items=1")

			c := s.dial()
			for _, request := range []string{tt.get, tt.then} {
				c.send(request)
				synctest.Wait()
			}
			if acked := s.Stats().DeleteHits == 1; acked != tt.acks {
				t.Errorf("%s: acked: %v, want %v", tt.name, acked, tt.acks)
			}
		})
	}
}
