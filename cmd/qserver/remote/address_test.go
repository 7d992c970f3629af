package remote

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
)

func TestURLs(t *testing.T) {
	for _, tt := range []struct {
		url, address, prefix string
		tls                  bool
	}{
		{"https://q.example/", "q.example:1978", "", true},
		{"https://q.example/ops/q/#/queues", "q.example:443", "/ops/q", true},
		{"http://q.example/a%20b", "q.example:80", "/a%20b", false},
		{"HTTP://[::1]:8080/q", "[::1]:8080", "/q", false},
	} {
		listed := NewServer(cli.NewFlags("queues"), nil)
		if err := listed.applySavedEntry("servers", []string{tt.url}); err != nil {
			t.Fatal(err)
		}
		for _, r := range []*Server{listed, NewServer(cli.NewFlags("queues"), []string{"QSERVER_ADMIN=" + tt.url})} {
			if c, err := r.Port(""); err != nil || c.Address != tt.address || c.Prefix != tt.prefix || (c.TLS != nil) != tt.tls {
				t.Errorf("got %+v, %v, want %+v", c, err, tt)
			}
		}
	}
}

func TestLists(t *testing.T) {
	for list, want := range map[string]string{ // "" means that the list is refused
		"q1,q2:5, [::1]":                "q1:1978 q2:5 [::1]:1978",
		"https://q1,q2:5,https://q3":    "tls:q1:1978 tls:q2:5 tls:q3:1978",
		"https://proxy/a,b":             "tls:proxy:443/a,b",
		"http://proxy/a,http://proxy/b": "proxy:80/a proxy:80/b",
		"https://q1,http://q2":          "",
		"q1:1978,https://q2":            "",
		"https://ops:12,34@q1":          "",
		"q1:1978,":                      "q1:1978",
		" q1:5 ":                        "q1:5",
		"q1 , q2, ":                     "q1:1978 q2:1978",
		"http://q1/,q2:5/,q3":           "q1:1978 q2:5 q3:1978",
		"http://proxy/a/,q2":            "proxy:80/a q2:1978",
		"http://q1/#/queues,q2":         "q1:1978",
		"http://q1?a=b,q2":              "q1:1978",
		",q2":                           "",
		"q1,,q3":                        "",
		",":                             "",
	} {
		nodes, err := serverList(list).Nodes()

		var got []string
		for _, node := range nodes {
			if node.TLS != nil {
				node.Address = "tls:" + node.Address
			}
			got = append(got, node.Address+node.Prefix)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q (%v), want %q", list, got, err, want)
		}
	}
}

func TestSavedListWithSpaces(t *testing.T) {
	for _, entry := range []string{"http://q1/, q2", "http://q1 , q2, ca=", "http://q1 ,http://q2, # q3"} {
		server := NewServer(cli.NewFlags("queues"), nil)
		if err := server.applySavedEntry("servers", splitEntry(entry)); err != nil {
			t.Fatalf("%s: %v", entry, err)
		}
		if nodes, err := server.Nodes(); len(nodes) != 2 || nodes[1].Address != "q2:1978" {
			t.Errorf("%s: got %+v (%v), want q1 and q2", entry, nodes, err)
		}
	}
}

func TestFlagsDropNoServer(t *testing.T) {
	for line, accepted := range map[string]bool{
		"mail -admin q1,q2,":     true,
		"-admin q1:5, mail":      true,
		"mail -admin q1, q2":     false,
		"mail -admin q1:5, q2:5": false,
	} {
		flags := cli.NewFlags("put")
		NewServer(flags, nil)
		if _, err := cli.ParseOperands(flags, strings.Fields(line)); (err == nil) != accepted {
			t.Errorf("put %s: got %v, want accepted = %v", line, err, accepted)
		}
	}
}

func TestWarningsOfIgnoredAddresses(t *testing.T) {
	for line, want := range map[string]string{
		"-admin q1:5 -admin q1:5":                 "",
		"-admin q1:5 -admin q2:5":                 "-admin q1:5 is ignored",
		"-admin http://q1?key=secret -admin q2:5": "-admin http://q1 is ignored",
		"-server q1 -server q2":                   "-server q1 is ignored",
		"-server q1 -server=":                     "as in -admin q1,q2,q3",
		"-server= -server q1":                     "",
		"-admin http://q1/?a=1,2":                 "",
		"-admin http://q1/?a=1,http://q2":         "",
		"-admin http://q1/?a=1,10.0.0.2:5":        "any host after a comma",
		"-admin http://q1/#/queues,q2":            "any host after a comma",
	} {
		flags := cli.NewFlags("put")
		server := NewServer(flags, nil)
		if _, err := cli.Parse(flags, strings.Fields(line)); err != nil {
			t.Fatalf("%s: %v", line, err)
		}

		var notes strings.Builder
		for range 2 {
			server.PrintWarnings(WithNotes(t.Context(), &notes))
		}
		if got := notes.String(); got != want && strings.Count(got, want) != 1 {
			t.Errorf("%s: got %q, want %q once", line, got, want)
		}
	}
}

func TestNamesFirstNode(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for _, tt := range []struct {
		name, firstHost string
		want            bool
	}{
		{"q1", "q1", true},
		{"q1.example.com", "q1.example.com", true},
		{"10.0.0.1", "10.0.0.1", true},
		{"fd00::1", "fd00::1", true},
		{"jobs", "jobs.example.com", false},
		{"q2", "q1", false},
	} {
		list := "https://" + net.JoinHostPort(tt.firstHost, "1978") + ",https://q2:1978"
		password := filepath.Join(t.TempDir(), "password")
		if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := SaveServer(tt.name, list, "ops", password, "ca.pem"); err != nil {
			t.Fatal(err)
		}

		server := NewServer(cli.NewFlags("status"), nil)
		if err := server.loadSavedServer(tt.name); err != nil {
			t.Fatal(err)
		}
		if got := server.NamesFirstNode(); got != tt.want {
			t.Errorf("%s %s: got %v, want %v", tt.name, list, got, tt.want)
		}
	}
}
