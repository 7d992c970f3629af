package wire_test

import (
	"net/url"
	"strings"
	"testing"
	"unicode/utf8"

	"qserver/protocol/memcache/wire"
)

func TestJobOptionValues(t *testing.T) {
	for raw, want := range map[string][3]string{
		"q":                                    {},
		"group=a":                              {},
		"q/dedup=group=a/trace=key=b":          {},
		"q/group_limit=3/key=k/group=g":        {"g", "3", "k"},
		"{q}/group=key=a/key=group=b":          {"key=a", "", "group=b"},
		"q/group=%2Fkey=a%2f%20+":              {"/key=a/ +"},
		"q/group=%/key=%4":                     {"%", "", "%4"},
		"q/group=%%41%zz%4g/key=%2541":         {"%A%zz%4g", "", "%41"},
		"q/key=caf\xc3\xa9%C3%A9":              {"", "", "caféé"},
		"q/key=%41" + strings.Repeat("a", 127): {"", "", "A" + strings.Repeat("a", 127)},
	} {
		var k wire.Key
		line := []byte(raw)
		err := k.Parse(line, wire.SetOptions, false)
		k.Detach()
		clear(line)
		if got := [3]string{k.Group(), k.GroupLimit(), k.JobKey()}; err != nil || got != want {
			t.Errorf("%s: got %q, %v, want %q", raw, got, err, want)
		}
	}
}

func TestParsingAllocatesNothing(t *testing.T) {
	for _, text := range []string{"mail", "mail/pri=1", "mail/group=a%2Fb/group_limit=3/key=k"} {
		var k wire.Key
		raw := []byte(text)
		if n := testing.AllocsPerRun(10, func() { k.Parse(raw, wire.SetOptions, false) }); n != 0 {
			t.Errorf("%s: got %v allocations", raw, n)
		}
	}
}

// FuzzJobOptions checks that every valid name arrives unchanged in the meta flag L, and that any other is refused.
func FuzzJobOptions(f *testing.F) {
	for _, s := range []string{"a", "", "a/key=b", "a,pri=1", "100%", "%41", " \x00\r\n", "é", "\xff", strings.Repeat("/", 128), strings.Repeat("a", 129)} {
		f.Add(s, "k")
		f.Add("g", s)
	}
	f.Fuzz(func(t *testing.T, group, key string) {
		var m wire.Meta
		var k wire.Key
		if err := m.Parse(wire.VerbMetaSet, []byte("q 1 Lgroup="+url.PathEscape(group)+",key="+url.PathEscape(key))); err != nil {
			t.Fatal(err)
		}
		err := m.ParseKey(&k, wire.SetOptions, false)
		valid := func(name string) bool { return name != "" && len(name) <= 128 && utf8.ValidString(name) }
		if (err == nil) != (valid(group) && valid(key)) {
			t.Fatalf("%q, %q: got error %v", group, key, err)
		}
		if err != nil {
			return
		}
		if string(k.Name) != "q" || k.Options != wire.OptGroup|wire.OptKey {
			t.Fatalf("%q, %q: got %+v, want queue q with only a group and a key", group, key, k)
		}
		if k.Group() != group || k.JobKey() != key {
			t.Fatalf("%q, %q: got %q, %q, want both unchanged", group, key, k.Group(), k.JobKey())
		}
	})
}
