package memcache_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestWorkerNameReachesTheLeader(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		const name = "東京-1 pid=42 v1.2"
		set := func(name string) string { return fmt.Sprintf("set q/setname 0 0 %d\r\n%s\r\n", len(name), name) }
		wantName := func(want string) {
			t.Helper()
			if all, _ := leader.Store.Workers(); len(all) != 1 || all[0].Name != want || all[0].Address == "" {
				t.Errorf("got workers %+v, want one named %q", all, want)
			}
		}
		c := follower.dial()
		c.do(set(name+"\n")+"set q 0 0 1\r\na\r\nget q\r\n", "STORED\r\nSTORED\r\n"+value)
		wantName(name)
		for _, bad := range []string{"a\nb", "\x1b[2J", "a\u202eb", "\xff", repeat("a", 201)} {
			c.do(set(bad), "CLIENT_ERROR invalid value for queue option setname: expected a name of at most 200 bytes of printable UTF-8\r\n")
		}
		wantName(name)
		c.do("set q/setname=web-2:7 1 0 2\r\n\x04\x08\r\n", "STORED\r\n")
		wantName("web-2:7")
		c.do("ms q 0 Lsetname\r\n\r\n", "HD\r\n")
		wantName("")
	})
}

func TestStoreWaitReachesTheLeader(t *testing.T) {
	clusterBubble(t, nil, func(t *testing.T, leader, follower *server) {
		c := follower.dial()
		for _, step := range []struct{ command, reply, want string }{
			{"ms a/setname 1 Pwaiting=database\r\nw\r\n", "HD\r\n", "w a database;"},
			{"ms b 1 Lsetname Plater=1,waiting=results\r\nw\r\n", "HD\r\n", "w a database;w b results;"},
			{"ms a/setname 1 Pwaiting=redis\r\nw\r\n", "HD\r\n", "w b results;w a redis;"},
			{"ms c 1 Pwaiting=database\r\nx\r\n", "HD\r\n", "w b results;w a redis;"}, // an enqueue
			{"ms a/setname 1 Pwaiting=password\r\nw\r\n", "HD\r\n", "w b results;"},
			{"set b/setname 0 0 1\r\nw\r\n", "STORED\r\n", ""},
			{"ms a/setname 0 Pwaiting=database\r\n\r\n", "HD\r\n", " a database;"},
			{"ms a/setname 1\r\nw\r\n", "HD\r\n", ""},
		} {
			c.do(step.command, step.reply)

			var got strings.Builder
			for _, hint := range leader.Store.StoreWaits() {
				fmt.Fprintf(&got, "%s %s %s;", hint.Name, hint.Queue, hint.Store)
			}
			if got.String() != step.want {
				t.Errorf("after %q: got the hints %q, want %q", step.command, got.String(), step.want)
			}
		}
	})
}
