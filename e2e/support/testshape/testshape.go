// Package testshape repeats tests that were written for plain jobs with grouped, ordered and keyed jobs.
//
// A package's fixtures pass each enqueue through [Apply] or [Options], which change nothing outside of [Run]. The shape is global, so
// neither Run's caller nor the repeated test may be parallel. Their subtests may.
package testshape

import (
	"fmt"
	"maps"
	"path"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"qserver/e2e/support/testmode"
	"qserver/storage"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// Shape says how jobs are grouped and keyed. No two jobs get the same key.
type Shape string

// The shapes. Groups are assigned in the order of their turns, which keeps a test's first backlog in FIFO order.
const (
	Keyed   Shape = "keyed"   // keys and no group
	Grouped Shape = "grouped" // one group without a limit, and keys
	Ordered Shape = "ordered" // one ordered group, so a queue has at most one reservation
	Few     Shape = "few"     // three groups without a limit, in turn
	Many    Shape = "many"    // an ordered group for each job, and keys
)

// The sets of shapes, by what a test expects.
var (
	All        = []Shape{Many, Ordered, Grouped, Few, Keyed}
	Concurrent = []Shape{Many, Grouped, Few, Keyed} // several reservations in one queue
	FIFO       = []Shape{Grouped, Keyed}            // that too, and one order across priorities and redeliveries
)

type run struct {
	shape Shape
	jobs  atomic.Int64
}

var activeRun atomic.Pointer[run]

// Active reports whether a test is running with a shape.
func Active() bool { return activeRun.Load() != nil }

// Run runs test as a subtest, at its smallest size, in which jobs have this shape. It fails if test has shaped no job.
func (s Shape) Run(t *testing.T, name string, test func(*testing.T)) {
	active := &run{shape: s}
	activeRun.Store(active)
	defer activeRun.Store(nil)

	t.Run(name+"/"+string(s), func(t *testing.T) {
		t.Cleanup(func() {
			if active.jobs.Load() == 0 && !t.Skipped() {
				t.Error("no enqueue has passed through testshape")
			}
		})

		testmode.Shrink(t)
		test(t)
	})
}

// Run runs each test with each shape. At reduced size, it runs each with only one, and the shapes take turns.
func Run(t *testing.T, shapes []Shape, tests ...func(*testing.T)) {
	for i, test := range tests {
		// Name the subtest after the function: "qserver/storage.TestRetry" becomes "Retry".
		function := runtime.FuncForPC(reflect.ValueOf(test).Pointer())
		name := strings.TrimPrefix(path.Ext(function.Name()), ".Test")
		for j, shape := range shapes {
			hasTurn := j == i%len(shapes)
			if !testmode.Reduced() || hasTurn {
				shape.Run(t, name, test)
			}
		}
	}
}

// groupNames returns names in the order in which their groups take turns.
var groupNames = sync.OnceValue(func() (names []string) {
	byHash := make(map[uint64]string)
	for i := range 50_000 {
		name := strconv.Itoa(i)
		byHash[queue.HashGroup(name)] = name
	}

	for _, hash := range slices.Sorted(maps.Keys(byHash)) {
		names = append(names, byHash[hash])
	}
	return names
})

// Apply adds a message group, a job key or both to an enqueue, so that a test for plain jobs also covers those. [Run]
// selects the combination, which is called a shape. Apply returns request unchanged outside of Run, if request already
// has a group or key, or if its mode or priority rules them out.
func Apply(request storage.PutRequest) storage.PutRequest {
	active := activeRun.Load()
	hasShape := request.Group != "" || request.Key != ""
	canBeShaped := request.Mode == storage.PutSet && request.Priority <= queue.MaxGroupPriority
	if active == nil || hasShape || !canBeShaped {
		return request
	}

	// Number the jobs, so that each gets its own key and the groups are used in rotation.
	jobNumber := int(active.jobs.Add(1) - 1)
	names := groupNames()
	key := strconv.Itoa(jobNumber)

	switch active.shape {
	case Keyed:
		request.Key = key
	case Grouped:
		request.Group = names[0]
		request.Key = key
	case Ordered:
		request.Group = names[0]
		request.GroupLimit = settings.GroupOrdered
	case Few: // three unordered groups
		request.Group = names[jobNumber%3]
	case Many: // many ordered groups, and keys too
		request.Group = names[jobNumber%len(names)]
		request.GroupLimit = settings.GroupOrdered
		request.Key = key
	}
	return request
}

// Options returns the suffix, such as "/group=7/key=0", to append to the queue's name in a memcached set. It gives the
// next job the group and key that the current variant of the test calls for. It is empty outside of [Run].
func Options() (options string) {
	request := Apply(storage.PutRequest{}) // fills in only the group and key options

	if request.Group != "" {
		options += "/group=" + request.Group
	}
	if request.GroupLimit != 0 {
		options += fmt.Sprint("/group_limit=", request.GroupLimit)
	}
	if request.Key != "" {
		options += "/key=" + request.Key
	}
	return options
}
