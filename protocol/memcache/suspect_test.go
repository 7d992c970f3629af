package memcache_test

import (
	"strings"
	"testing"

	"qserver/storage/settings"
)

func TestSuspectsAreDeliveredSingly(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		err := s.store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "1") })
		if err != nil {
			t.Fatal(err)
		}
		value := func(key, body string) string { return "VALUE " + key + " 0 1\r\n" + body + "\r\n" }
		crashing, c := s.dial(), s.dial()
		var batch strings.Builder
		for _, body := range []string{"1", "2", "3", "P"} {
			c.do("set q 0 0 1\r\n"+body+"\r\n", "STORED\r\n")
			batch.WriteString(value("q/batch=10", body))
		}
		crashing.do("get q/batch=10\r\n", batch.String()+"END\r\n")
		c.send("get q/batch=10/t=5000\r\n")
		c.wantNothing()
		crashing.close()
		c.want(value("q/batch=10/t=5000", "1") + "END\r\n")
		c.do("delete q\r\nset r 0 0 1\r\nx\r\n", "DELETED\r\nSTORED\r\n")
		c.do("get q/n=a q/n=b r\r\ndelete q\r\n", value("q/n=a", "2")+"END\r\nDELETED\r\n")
		c.do("mg q v h\r\nmg q v\r\nmg r v\r\nmd q\r\n", "VA 1 h1\r\n3\r\nEN\r\nEN\r\nHD\r\n")
		c.do("get q/batch=10\r\n", value("q/batch=10", "P")+"END\r\n")
		c.close()
		sleep(1)
		if got := s.queue("q"); got.Dead != 1 || got.TotalAcked != 3 {
			t.Errorf("got %+v, want three acks and one dead letter", got)
		}
	})
}

func TestConcurrentOption(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		err := s.store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "2") })
		if err != nil {
			t.Fatal(err)
		}
		crashing, c := s.dial(), s.dial()
		for _, body := range []string{"1", "2", "3"} {
			c.do("set q 0 0 1\r\n"+body+"\r\n", "STORED\r\n")
		}
		crashing.do("mg q v\r\nmg q v\r\n", "VA 1\r\n1\r\nVA 1\r\n2\r\n")
		crashing.close()
		sleep(1)
		c.do("get q/peek/concurrent\r\n", "CLIENT_ERROR unknown queue option (see -key-options): peek cannot be combined with concurrent\r\n")
		c.do(strings.Repeat("mg r v h Lor=q,concurrent\r\n", 3), "VA 1 h1\r\n1\r\nVA 1 h0\r\n3\r\nEN\r\n")
		c.do("md q\r\nget q/concurrent\r\n", "HD\r\nVALUE q/concurrent 0 1\r\n2\r\nEND\r\n")
	})
}

func TestProcessFlag(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		err := leader.Store.ChangeSettings(settings.ParseScope("*"), func(v *settings.Values) error { return v.Parse("max_deliveries", "1") })
		if err != nil {
			t.Fatal(err)
		}
		for i, token := range []string{"a", "a", "b"} {
			c := []*server{leader, follower}[i%2].dial()
			c.do("ms q 1\r\n"+token+"\r\nmg q v T1 Pprocess="+token+"\r\n", "HD\r\nVA 1\r\n"+token+"\r\n")
			c.close()
		}
		sleep(2)
		for _, want := range []string{"VA 1\r\na\r\n", "VA 1\r\na\r\n", "EN\r\n"} {
			leader.dial().do("mg q v\r\n", want)
		}
	})
}
