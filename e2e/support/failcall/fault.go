package failcall

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Point names a call, such as the third write to a file. Each kind of call is counted for each file, so a point keeps
// its name however the program's threads interleave.
type Point struct {
	Call string // the kind of call, such as "write" for write, pwrite and writev
	Path string // relative to the watched directory, as pointPath writes it
	N    int    // from 1
}

func (p Point) String() string { return fmt.Sprintf("%s:%s:%d", p.Call, p.Path, p.N) }

// allocatingCalls can fail for lack of space. changingCalls are all that leave a trace which outlasts the process.
var (
	allocatingCalls = []string{"create", "write", "allocate", "mkdir", "rename", "link", "sync"}
	changingCalls   = []string{
		"create", "write", "allocate", "mkdir", "rename", "link", "truncate", "unlink", "chmod", "chown",
	}
)

// Mode says what happens from a point on.
type Mode string

const (
	Once   Mode = "once"   // the call fails
	Twice  Mode = "twice"  // so does the next call of that kind on that file
	Stuck  Mode = "stuck"  // so does every later call of that kind on that file, until Disarm
	Outage Mode = "outage" // so does every later call that can return the error, until Disarm
	Kill   Mode = "kill"   // the process gets SIGKILL instead of making the call
)

// Fault is a failure at a point. The zero Fault fails nothing.
type Fault struct {
	Point
	Mode  Mode
	Errno syscall.Errno // EIO or ENOSPC; zero for Kill
}

var errnoNames = map[syscall.Errno]string{syscall.EIO: "EIO", syscall.ENOSPC: "ENOSPC"}

// String returns the fault's name, such as write:tree:3:twice:EIO or rename:role:1:kill.
func (f Fault) String() string {
	if f.Mode == Kill {
		return fmt.Sprintf("%v:%s", f.Point, f.Mode)
	}
	return fmt.Sprintf("%v:%s:%s", f.Point, f.Mode, errnoNames[f.Errno])
}

// ParseFault returns the fault that has this name.
func ParseFault(name string) (Fault, error) {
	if fields := strings.Split(name, ":"); len(fields) > 3 {
		n, _ := strconv.Atoi(fields[2]) // no fault has the name if this fails
		point := Point{Call: fields[0], Path: fields[1], N: n}
		for _, fault := range point.Faults() {
			if fault.String() == name {
				return fault, nil
			}
		}
	}
	return Fault{}, fmt.Errorf("%q is not a fault: write CALL:PATH:N:MODE:ERRNO or CALL:PATH:N:kill", name)
}

// Faults returns the faults that are worth trying at the point. A kill is left out before a call that changes nothing,
// because it leaves the same files as a kill before the next change.
func (p Point) Faults() []Fault {
	var faults []Fault
	for _, mode := range []Mode{Once, Twice, Stuck, Outage} {
		faults = append(faults, Fault{p, mode, syscall.EIO})
	}

	if slices.Contains(allocatingCalls, p.Call) {
		for _, mode := range []Mode{Once, Twice, Outage} {
			faults = append(faults, Fault{p, mode, syscall.ENOSPC})
		}
	}
	if slices.Contains(changingCalls, p.Call) {
		faults = append(faults, Fault{Point: p, Mode: Kill})
	}
	return faults
}

// spreadsTo reports whether a call fails too, if it comes after the fault's own.
func (f Fault) spreadsTo(later Point) bool {
	sameKindAndFile := later.Call == f.Call && later.Path == f.Path
	switch f.Mode {
	case Twice:
		return sameKindAndFile && later.N == f.N+1
	case Stuck:
		return sameKindAndFile
	case Outage:
		return f.Errno != syscall.ENOSPC || slices.Contains(allocatingCalls, later.Call)
	default:
		return false
	}
}

// Call is a call that the program has made, or tried to make.
type Call struct {
	Point
	Size   uint64 // bytes that a read or write asked for
	Failed bool   // by the fault
}

// Explains reports whether the fault would have failed exactly those of these calls that did fail. If they are the
// calls of a run with another fault and the same error, a run with this one would only repeat it.
func (f Fault) Explains(calls []Call) bool {
	fired := false
	for _, call := range calls {
		strikes := call.Point == f.Point || fired && f.spreadsTo(call.Point)
		if strikes != call.Failed {
			return false
		}
		fired = fired || strikes
	}
	return fired
}

// Points returns the points of these calls in their order, without the inner parts of loops. A loop is a series of
// reads, or of writes, of one size on one file, with no other call on that file between them. Its first two, its middle
// and its last call stand for all, since the program runs the same code for the others.
func Points(calls []Call) []Point {
	type loop struct{ first, last Call }
	current := make(map[string]*loop) // by file
	loops := make([]*loop, len(calls))
	for i, call := range calls {
		l := current[call.Path]
		if l == nil || call.Size == 0 || l.last.Call != call.Call || l.last.Size != call.Size {
			l = &loop{first: call}
			current[call.Path] = l
		}
		l.last = call
		loops[i] = l
	}

	var points []Point
	for i, call := range calls {
		first, last := loops[i].first.N, loops[i].last.N
		if slices.Contains([]int{first, first + 1, (first + last + 1) / 2, last}, call.N) {
			points = append(points, call.Point)
		}
	}
	return points
}

var word = regexp.MustCompile(`[0-9A-Za-z]+`)

// pointPath turns a relative path into a part of a point's name. Commas replace slashes, which would nest subtests. "X"
// replaces each random or time-dependent word, which is a long one with a digit. A counter with leading zeros, as in
// the name of a log segment, only loses them.
func pointPath(relative string) string {
	const longWord = 6
	masked := word.ReplaceAllStringFunc(relative, func(w string) string {
		switch {
		case len(w) < longWord || !strings.ContainsAny(w, "0123456789"):
			return w
		case strings.HasPrefix(w, "0000"):
			return strings.TrimLeft(w[:len(w)-1], "0") + w[len(w)-1:]
		default:
			return "X"
		}
	})
	return strings.NewReplacer("/", ",", ":", "_", " ", "_").Replace(masked)
}
