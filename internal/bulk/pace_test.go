package bulk

import (
	"testing"
	"testing/synctest"
	"time"
)

func never() bool { return false }

// restAfter works for the given time, and returns how long p rests then.
func restAfter(p *Pacer, work time.Duration) time.Duration {
	time.Sleep(work)
	began := time.Now()
	p.Rest()
	return time.Since(began)
}

func TestPacerRestsOnlyWithTimeToSpare(t *testing.T) {
	for _, tt := range []struct {
		name       string
		prepare    func(*Pacer)
		work, want time.Duration
	}{
		{"after a portion of work", func(*Pacer) {}, workPortion, restTime},
		{"within a portion", func(*Pacer) {}, workPortion - 1, 0},
		{"right after a rest", func(p *Pacer) { restAfter(p, workPortion) }, 0, 0},
		{"urgent", func(p *Pacer) { p.Begin(func() bool { return true }) }, workPortion, 0},
		{"ended", func(p *Pacer) { p.End() }, workPortion, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := NewPacer()
			p.Begin(never)
			tt.prepare(p)
			if got := restAfter(p, tt.work); got != tt.want {
				t.Errorf("%s: it rested for %v, want %v", tt.name, got, tt.want)
			}
		})
	}
}

func TestSuspendEndsARest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPacer()
		p.Begin(never)

		resumeCh := make(chan func(), 1)
		time.AfterFunc(workPortion+1, func() { resumeCh <- p.Suspend() })
		if got := restAfter(p, workPortion); got != 1 {
			t.Errorf("the rest lasted %v, want it to end with Suspend, after 1ns", got)
		}
		if got := restAfter(p, workPortion); got != 0 {
			t.Errorf("it rested for %v while suspended", got)
		}

		resume := <-resumeCh
		resume()
		if got := restAfter(p, workPortion); got != restTime {
			t.Errorf("it rested for %v after it was resumed, want %v", got, restTime)
		}
	})
}

// On a busy host or a slow disk, each pause takes far longer than intended.
func TestSlowPausesEndThePacing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 50 * time.Millisecond
		p := NewPacer()
		for task := range 2 {
			p.Begin(never)
			began := time.Now()
			for range 100 {
				_ = p.Pause(func() error { time.Sleep(slow); return nil })
			}

			if got := time.Since(began); got < maxPaused || got >= maxPaused+slow {
				t.Errorf("task %d paused for %v, want about %v", task, got, maxPaused)
			}
			if got := restAfter(p, workPortion); got != 0 {
				t.Errorf("task %d still rested for %v", task, got)
			}
		}
	})
}
