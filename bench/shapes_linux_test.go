//go:build !portable

package main

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

func TestShapes(t *testing.T) {
	all := []string{"Relative to ready"}
	for _, s := range allShapes {
		all = append(all, s.name+" 451 qserver/enqueue")
	}
	for flags, rows := range map[string][]string{
		"-servers qserver/enqueue -n 451": all,
		"-servers redis/always -n 451":    {"queues 451 redis/always, list", "delays 451 redis/always, sorted set"},
	} {
		t.Run(flags, func(t *testing.T) {
			testmode.NeedFull(t) // it starts real servers
			if strings.Contains(flags, "redis") {
				testmode.NeedProgram(t, "redis-server")
			}
			var out, progress bytes.Buffer
			args := append(strings.Fields("shapes -idle-check 0 "+flags), "-dir", t.TempDir())
			if err := run(t.Context(), args, &out, &progress); err != nil {
				t.Fatal(err)
			}
			got := strings.Join(strings.Fields(out.String()), " ")
			for _, want := range rows {
				if !strings.Contains(got, want) {
					t.Errorf("no %q in the report:\n%s", want, &out)
				}
			}
		})
	}
}

func TestShapeRatios(t *testing.T) {
	cell := func(name string, n int64, fill, drain, restart ratio) *shapeCase {
		waits := newLatencies()
		waits.add(time.Duration(drain*drain) * time.Second / 10)
		return &shapeCase{target: target{name: "q", isQserver: true}, shape: shape{name: name}, n: n, stall: time.Duration(fill * fill), bystander: waits,
			p99: []ratio{1}, fill: []ratio{fill}, drain: []ratio{drain}, restart: []ratio{restart}}
	}
	var e env
	reportShapes(&e, []*shapeCase{cell("ready", 1, 2, 4, 0), cell("delays", 1, 6, 8, 1), cell("delays", 10, 9, 10, 2)})
	for i, want := range []string{"delays|1|q|9.00|4.00|2.33|3.00|2.00|", "delays|10|q|2.25|1.56|1.36|1.50|1.25|2.00"} {
		if rows := e.Tables[2+i].Rows; len(rows) != 1 || strings.Join(cells(rows[0]), "|") != want {
			t.Errorf("%s: got %v, want %s", e.Tables[2+i].Name, rows, want)
		}
	}
}

func TestShapesVerifiesMessages(t *testing.T) {
	if _, err := benchFake(t, "shapes", "-shapes", "ready", "-n", "450"); err != nil {
		t.Fatal(err)
	}
	for name := range wrongs {
		if out, err := benchFake(t, "shapes", "-shapes", "ready", "-n", "450", "-server-flags", "-wrong-with 12 -wrong "+name); err == nil {
			t.Errorf("no error from a server that %s a message:\n%s", name, out)
		}
	}
}
