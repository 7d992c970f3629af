package turns_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/internal/turns"
)

// Callers without end take half of the time, one at a time, and few callers have no pause.
func TestTake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turn, busy, most := turns.New(), 0, 0
		look := func() error {
			busy++
			most = max(most, busy)
			time.Sleep(20 * time.Millisecond)
			busy--
			return nil
		}
		begun := time.Now()
		for range 5 {
			turn.Take(t.Context(), look)
		}
		if took := time.Since(begun); took != 100*time.Millisecond {
			t.Errorf("five in a row took %v, want 100ms", took)
		}
		time.Sleep(time.Minute)
		ctx, end := context.WithTimeout(t.Context(), 10*time.Second)
		defer end()
		var all sync.WaitGroup
		var done atomic.Int64
		for range 50 {
			all.Go(func() {
				for turn.Take(ctx, look) == nil {
					done.Add(1)
				}
			})
		}
		all.Wait()
		if n := done.Load(); most != 1 || n < 245 || n > 265 {
			t.Errorf("in 10 s there were %d turns of 20 ms, %d at a time, want about 250, one at a time", n, most)
		}
		time.Sleep(time.Second) // the last pause ends
	})
}

// A panic in work that is done aside reaches the caller, where the HTTP server expects it, and names its place.
func TestAsidePanics(t *testing.T) {
	defer func() {
		if text := fmt.Sprint(recover()); !strings.Contains(text, "out of range") || !strings.Contains(text, "turns_test.go") {
			t.Errorf("the caller got %q", text)
		}
	}()
	var none []int
	turns.Aside(func() { none[len(t.Name())]++ })
}
