package config

import (
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/storage"
)

// blogMaster is the command line of a blog post of 2011, ktserver replaced.
var blogMaster = []string{
	"-host", "127.0.0.1", "-port", "10001", "-th", "4", "-log", "/path/to/log/queue_master.log", "-ls",
	"-ulog", "/path/to/log/ulog_queue_master", "-ulim", "256M", "-sid", "1",
	"-plsv", "/usr/local/kyototycoon/libexec/ktplugservmemc.so", "-plex", "port=11311#opts=fq",
	"/path/to/db/queue_master.kct#ktopts=p",
}

func TestBlogMaster(t *testing.T) {
	want, err := Parse([]string{
		"-admin", "127.0.0.1:10001", "-listen", "127.0.0.1:11311", "-log", "/path/to/log/queue_master.log",
		"-ulim", "256MiB", "-wait", "10s", "-ttl", "off", "-data", "/path/to/db/queue_master.kct", "-sid", "1",
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	want.TycoonExptime = true
	want.Notes = []string{
		"without host it listens on loopback only (Kyoto Tycoon: on all addresses)",
		"a get waits 10s on an empty queue, but PHP's Memcached times out after 5s: " +
			"to wait 1s, add qtout=1 to -plex (docs/kyoto-tycoon.md)",
		"ignored: -th (connections do not need a thread each), -ulog (the update log is in the data directory)," +
			" -plsv (memcached's protocol is built in)",
	}
	last := len(blogMaster) - 1
	mixed := slices.Concat(blogMaster[:4], blogMaster[last:], blogMaster[4:last])
	first := slices.Concat(blogMaster[last:], blogMaster[:last])
	for name, args := range map[string][]string{"as it stands": blogMaster, "mixed": mixed, "database first": first} {
		got, err := Parse(args, nil)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\ngot  %+v\nwant %+v", name, got, want)
		}
	}
}

func TestBlogSlave(t *testing.T) {
	slave := []string{"-mhost", "127.0.0.1", "-mport", "10001", "-rts", "/path/to/log/rts.log", "-riv", "0.04"}
	c, err := Parse(slices.Concat(blogMaster, slave), nil)
	if err != nil {
		t.Fatal(err)
	}
	if c.SID != 1 || c.MasterAddress() != "127.0.0.1:10001" || c.RecordPause != 40*time.Microsecond {
		t.Errorf("got sid %d, master %s, riv %s", c.SID, c.MasterAddress(), c.RecordPause)
	}
	without := slices.DeleteFunc(slices.Concat(blogMaster, slave), func(s string) bool { return s == "-sid" || s == "1" })
	_, err = Parse(without, nil)
	if want := "-mhost 127.0.0.1 needs -sid NUMBER: 1 to 65535, different from the master's"; errText(err) != want {
		t.Errorf("got %q, want %q", errText(err), want)
	}
}

func TestTycoon(t *testing.T) {
	sync := func(c *Config) any { return c.SyncText() }
	for _, tt := range []struct {
		args string
		get  func(*Config) any
		want any
	}{
		{"-port 1979", func(c *Config) any { return c.Admin }, "127.0.0.1:1979"},
		{"-host ::1", func(c *Config) any { return c.Admin }, "[::1]:1978"},
		{"-host 0.0.0.0 -port 5", func(c *Config) any { return c.Admin }, "0.0.0.0:5"},
		{"-log -", func(c *Config) any { return c.Log }, "-"},
		{"-li", func(c *Config) any { return c.LogLevel }, slog.LevelInfo},
		{"-ls", func(c *Config) any { return c.LogLevel }, slog.LevelInfo},
		{"-le", func(c *Config) any { return c.LogLevel }, slog.LevelError},
		{"-lz", func(c *Config) any { return c.LogLevel }, LevelOff},
		{"-ulim 1048576", func(c *Config) any { return c.SegmentBytes }, int64(mib)},
		{"-pid /tmp/p", func(c *Config) any { return c.PIDFile }, "/tmp/p"},
		{"-cmd /tmp/c", func(c *Config) any { return c.Programs }, "/tmp/c"},

		{"-oas", sync, "always"},
		{"-sync never -oas", sync, "always"},
		{"-asi 1", sync, "enqueue"},
		{"-asi 0 -sync never", sync, "never"},
		{"-sync never -asi 2", sync, "interval=2s"},
		{"-sync never -asi 2 -uasi 0.5", sync, "interval=500ms"},
		{"-sync interval=1s -uasi 5", sync, "interval=1s"},
		{"-sync interval=10s -uasi 5", sync, "interval=5s"},
		{"-sync always -uasi 5", sync, "always"},

		{"-plex port=5", func(c *Config) any { return c.Listen }, "127.0.0.1:5"},
		{"-plex host=,port=11211#tout=30#th=16#opts=fq", func(c *Config) any { return c.Listen }, "127.0.0.1:11211"},
		{"-plex host=0.0.0.0#port=5", func(c *Config) any { return c.Listen }, "0.0.0.0:5"},
		{"-host h -tout 2.5", func(c *Config) any { return c.AdminIdleTimeout }, 2500 * time.Millisecond},
		{"-plex tout=30", func(c *Config) any { return c.IdleTimeout }, 30 * time.Second},
		{"-plex opts=fq", func(c *Config) any { return c.Wait }, 10 * time.Second},
		{"-plex qtout=0.5", func(c *Config) any { return c.Wait }, 500 * time.Millisecond},
		{"-plex qtout=5 -wait 1s", func(c *Config) any { return c.Wait }, time.Second},
		{"-plsv ktplugservmemc.so", func(c *Config) any { return c.Wait }, 10 * time.Second},
		{"-port 5", func(c *Config) any { return c.Wait }, time.Duration(0)},

		{"db.kct", func(c *Config) any { return c.Data }, "db.kct"},
		{"/a/db.kct#opts=l#bnum=5#ktopts=p", func(c *Config) any { return c.Data }, "/a/db.kct"},
		{"db.kct", func(c *Config) any { return c.TTL }, true},
		{"db#bnum=5#ktopts=p", func(c *Config) any { return c.TTL }, false},
		{"db#ktopts=p -ttl on", func(c *Config) any { return c.TTL }, true},
		{"db.kct", func(c *Config) any { return c.TycoonExptime }, true},
		{"-plex opts=fq", func(c *Config) any { return c.TycoonExptime }, true},
		{"-sid 1 -data db.kct", func(c *Config) any { return c.TycoonExptime }, false},
		{"*", func(c *Config) any { return c.Data }, "./qserver-data"},
		{"#ktopts=p", func(c *Config) any { return c.Data }, "./qserver-data"},
		{"-host h -- -x", func(c *Config) any { return c.Data }, "-x"},
	} {
		c, err := Parse(strings.Fields(tt.args), nil)
		if err != nil {
			t.Errorf("%s: %v", tt.args, err)
			continue
		}
		if got := tt.get(c); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.args, got, tt.want)
		}
	}
}

// TestTycoonWithout holds the one line that names what has no effect.
func TestTycoonWithout(t *testing.T) {
	for _, tt := range []struct{ args, want string }{
		{"-host h -oat -onl -otl -oat", "-oat, -onl, -otl"},
		{"-host h -onr -ash", "-onr (only qserver repair repairs data), -ash (qserver always syncs to the physical disk)"},
		{"-host h -bgs d -bgsi 180 -bgsc zlib", "-bgs (messages are always stored on disk), -bgsi, -bgsc"},
		{"-host h -mport 5 -rts f -riv 0.04 -sid 65535", "-rts (a slave's position is stored in its data directory), -mport (-mhost is not set), -riv (-mhost is not set)"},
		{"-host h -uasi 5", "-asi, -uasi (-sync enqueue is at least as durable)"},
		{"-host h db#opts=s#bnum=1#msiz=2g#pccap=2g", "#opts, #bnum, #msiz, #pccap"},
		{"-host h -plex opts=q#host=h#th=3#x=y#qtout=10", "-plex th, -plex x"},
		{"-host h -plsv other.so -plex host=h#opts=q -wait 10s", "-plsv (there are no plug-ins, memcached's protocol is built in)"},
	} {
		c, err := Parse(strings.Fields(tt.args), nil)
		if err != nil {
			t.Errorf("%s: %v", tt.args, err)
			continue
		}
		if want := []string{"ignored: " + tt.want}; !slices.Equal(c.Notes, want) {
			t.Errorf("%s: got %q, want %q", tt.args, c.Notes, want)
		}
	}
}

func TestTycoonErrors(t *testing.T) {
	for _, tt := range []struct{ args, err string }{
		{"-ord", `invalid boolean flag ord: not supported: a queue can't be served from a read-only database`},
		{"-scr x.lua", `invalid value "x.lua" for flag -scr: not supported: there are no Lua scripts`},
		{"-dmn", `invalid boolean flag dmn: not supported: run it under a service manager, or in the background with &`},
		{"-pldb x.so", `invalid value "x.so" for flag -pldb: not supported: there are no database plug-ins; messages are stored in the data directory`},
		{"-port x", `invalid value "x" for flag -port: expected a port from 0 to 65535`},
		{"-sid 65536", `invalid value "65536" for flag -sid: expected a number from 0 to 65535`},
		{"-tout x", `invalid value "x" for flag -tout: expected a number, in units of 1s`},
		{"-uasi nan", `invalid value "nan" for flag -uasi: expected a number, in units of 1s`},
		{"-plex opts=qr", `invalid value "opts=qr" for flag -plex: opts=qr: r is not supported: a queue can't be read-only`},
		{"-plex port=x#opts=q", `invalid value "port=x#opts=q" for flag -plex: port=x: expected a port from 0 to 65535`},
		{"-port 5 -admin 127.0.0.1:5", "-admin and -host, -port name the same address: give one of them"},
		{"-plex port=5 -listen 127.0.0.1:5", "-listen and -plex name the same address: give one of them"},
		{"a.kct b.kct", `only one data directory is allowed, but "a.kct" and "b.kct" were given`},
	} {
		_, err := Parse(strings.Fields(tt.args), nil)
		if errText(err) != tt.err {
			t.Errorf("%s: got %q, want %q", tt.args, errText(err), tt.err)
		}
	}
}

// TestWordIsNoDataFolder shows that a word starts no server with a folder of that name, unless the command line is Kyoto Tycoon's.
func TestWordIsNoDataFolder(t *testing.T) {
	for _, tt := range []struct {
		args string
		data string // "": it is refused
	}{
		{"purge", ""},
		{"list mail", ""},
		{"-sid 1 backup", ""},
		{"/var/lib/qserver", ""},
		{"-port 1978 purge", "purge"},
		{"-plsv memc.so /var/lib/qserver", "/var/lib/qserver"},
		{"queue.kct", "queue.kct"},
		{"purge#ktopts=p", "purge"},
	} {
		c, err := Parse(strings.Fields(tt.args), nil)
		if _, refused := errors.AsType[WordError](err); refused != (tt.data == "") || !refused && (err != nil || c.Data != tt.data) {
			t.Errorf("%s: got %+v, %v, want the data folder %q", tt.args, c, err, tt.data)
		}
	}
}

func TestTycoonOverEnvironment(t *testing.T) {
	environ := []string{"QSERVER_ADMIN=[::1]:7000", "QSERVER_WAIT=1s", "QSERVER_TTL=on", "QSERVER_SYNC=never", "QSERVER_DATA=x"}
	c, err := Parse([]string{"-port", "5", "-uasi", "1", "-plsv", "memc.so", "y#ktopts=p"}, environ)
	if err != nil {
		t.Fatal(err)
	}
	got := []any{c.Admin, c.Wait, c.TTL, c.Sync, c.SyncInterval, c.Data}
	want := []any{"[::1]:5", time.Second, false, storage.SyncInterval, time.Second, "y"}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
