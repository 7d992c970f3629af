package failcall

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

func TestMain(m *testing.M) {
	Main()
	if len(os.Args) == 4 && os.Args[1] == "subject" {
		subject(os.Args[2], os.Args[3])
		return
	}
	m.Run()
}

// subject is the program under the injector. It prints a character for the result of each step.
func subject(watched, elsewhere string) {
	report := func(err error) {
		switch {
		case err == nil:
			fmt.Print(".")
		case errors.Is(err, syscall.EIO):
			fmt.Print("I")
		case errors.Is(err, syscall.ENOSPC):
			fmt.Print("S")
		default:
			fmt.Print(err)
		}
	}

	path := filepath.Join(watched, "file")
	file, _ := os.Create(path)
	second, _ := os.Open(path)
	syscall.Flock(int(file.Fd()), syscall.LOCK_EX)
	for range 4 {
		_, err := file.WriteString("x")
		report(err)
	}

	report(file.Sync())
	report(file.Close())
	report(syscall.Flock(int(second.Fd()), syscall.LOCK_EX|syscall.LOCK_NB))
	report(os.WriteFile(elsewhere, []byte("x"), 0o600))
}

func TestFaults(t *testing.T) {
	Need(t)

	// The steps are four writes, a sync, a close, a lock that needs the close, and a write outside the directory.
	for name, want := range map[string]string{
		"write:file:9:outage:EIO":    "........",
		"write:file:2:once:EIO":      ".I......",
		"write:file:2:twice:ENOSPC":  ".SS.....",
		"write:file:2:stuck:EIO":     ".III....",
		"write:file:2:outage:EIO":    ".IIIIII.",
		"write:file:2:outage:ENOSPC": ".SSSS...",
		"write:file:3:kill":          "..",
		"close:file:1:once:EIO":      ".....I..",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fault, err := ParseFault(name)
			if err != nil {
				t.Fatal(err)
			}

			dir, err := filepath.EvalSymlinks(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			disk := New(t, dir)
			disk.Arm(fault)

			// The other file's path starts like the directory's.
			argv := disk.Command(disk.launcher[0], "subject", dir, dir+"-not")
			got, err := exec.Command(argv[0], argv[1:]...).Output()
			if string(got) != want {
				t.Errorf("the steps gave %q, want %q", got, want)
			}
			if killed := err != nil; killed != (fault.Mode == Kill) {
				t.Errorf("the program ended with %v", err)
			}
			if wantFired := want != "........"; disk.HasFired() != wantFired {
				t.Errorf("HasFired() = %v, want %v", disk.HasFired(), wantFired)
			}
		})
	}
}

func TestPointsShortenLoops(t *testing.T) {
	var calls []Call
	for n := 1; n <= 100; n++ {
		calls = append(calls, Call{Point: Point{"read", "a", n}, Size: 8})
		if n == 10 {
			calls = append(calls, Call{Point: Point{"sync", "b", 1}})
		}
	}
	calls = append(calls, Call{Point: Point{"read", "a", 101}, Size: 9})

	want := []Point{
		{"read", "a", 1}, {"read", "a", 2}, {"sync", "b", 1}, {"read", "a", 51}, {"read", "a", 100}, {"read", "a", 101},
	}
	if got := Points(calls); !slices.Equal(got, want) {
		t.Errorf("Points = %v, want %v", got, want)
	}
}

// Lookups of one file look alike, although they come from different code.
func TestPointsKeepAllLookups(t *testing.T) {
	var calls []Call
	for n := 1; n <= 10; n++ {
		calls = append(calls, Call{Point: Point{"stat", "marker", n}})
	}

	if got := Points(calls); len(got) != len(calls) {
		t.Errorf("Points = %v, want all %d", got, len(calls))
	}
}

func TestPointPath(t *testing.T) {
	for path, want := range map[string]string{
		"data/ulog/0000000012.ulog": "data,ulog,12.ulog",
		"outgoing/copy-3817264551":  "outgoing,copy-X",
	} {
		if got := pointPath(path); got != want {
			t.Errorf("pointPath(%q) = %q, want %q", path, got, want)
		}
	}
}

func TestExplains(t *testing.T) {
	write := func(n int) Point { return Point{"write", "tree", n} }
	closing := Call{Point: Point{"close", "tree", 1}}
	failed := Call{Point: write(2), Failed: true}

	for name, test := range map[string]struct {
		calls []Call
		want  []Mode
	}{
		"not reached": {[]Call{{Point: write(1)}, closing}, nil},
		"last call":   {[]Call{{Point: write(1)}, failed}, []Mode{Once, Twice, Stuck, Outage}},
		"given up":    {[]Call{failed, closing}, []Mode{Once, Twice, Stuck}},
		"retried":     {[]Call{failed, {Point: write(3)}, closing}, []Mode{Once}},
		"given up after a retry": {
			[]Call{failed, {Point: write(3), Failed: true}, closing}, []Mode{Twice, Stuck},
		},
	} {
		var got []Mode
		for _, mode := range []Mode{Once, Twice, Stuck, Outage} {
			if (Fault{write(2), mode, syscall.EIO}).Explains(test.calls) {
				got = append(got, mode)
			}
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: explained by %v, want %v", name, got, test.want)
		}
	}
}
