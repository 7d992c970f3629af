package memcache_test

import "testing"

// The commands of each kind are counted, with the time that they took: without what a client takes to send a body, and without the wait for a message.
func TestTimes(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("set q 0 0 1\r\na\r\nget q\r\ntouch q 5\r\ndelete q\r\nversion\r\n", "STORED\r\nVALUE q 0 1\r\na\r\nEND\r\nTOUCHED\r\nDELETED\r\n"+version)
		c.send("version\r\nset q 0 0 10000\r\n")
		sleep(7)
		c.do(repeat("x", 10_000)+"\r\nms q 1 q\r\nx\r\nmn\r\nget q\r\ndelete q\r\nget q\r\ndelete q\r\nset q 0 0 1 noreply\r\na\r\nget q\r\ndelete q\r\n", version+"STORED\r\nMN\r\n"+
			"VALUE q 0 10000\r\n"+repeat("x", 10_000)+"\r\nEND\r\nDELETED\r\nVALUE q 0 1\r\nx\r\nEND\r\nDELETED\r\nVALUE q 0 1\r\na\r\nEND\r\nDELETED\r\n")
		c.send("get q/t=60000\r\n")
		sleep(20)
		s.dial().do("set q 0 0 1\r\na\r\n", "STORED\r\n")
		c.want("VALUE q/t=60000 0 1\r\na\r\nEND\r\n")
		c.do("delete q\r\n", "DELETED\r\n")
		c.send("get q/t=3000\r\n")
		sleep(3)
		c.want("END\r\n")
		want := map[string]uint64{"set": 5, "get": 6, "delete": 5, "touch": 1, "other": 3}
		for kind, times := range s.Stats().Times {
			if n := times.Total(); n != want[kind] || times.Sum > 1 {
				t.Errorf("%s: got %d commands, %v s; want %d, and no time", kind, n, times.Sum, want[kind])
			}
			delete(want, kind)
		}
		if len(want) > 0 {
			t.Errorf("there are no times of %v", want)
		}
	})
}
