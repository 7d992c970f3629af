package history_test

import (
	"errors"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin/history"
	"qserver/storage"
)

// Each point is bounded by the longest wait of its own period, not by an earlier one.
func TestNoQuantileAboveTheMaximum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := storage.Open(t.TempDir(), storage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		c, r := s.NewSession(), open(t, t.TempDir()+"/history")
		defer c.Close()
		history.Sample(r, s, time.Now(), 0)
		for _, wait := range []time.Duration{29 * time.Second, 10300 * time.Millisecond, 0} {
			_, err := c.Enqueue([]byte("q"), storage.PutRequest{})
			err = errors.Join(err, c.Commit())
			time.Sleep(wait)
			if _, ok, err2 := c.Reserve([]byte("q"), storage.ReserveOptions{}); !ok || err != nil {
				t.Fatal(err, err2)
			}
			time.Sleep(time.Minute - wait)
			history.Sample(r, s, time.Now(), time.Minute)
			for _, points := range [][]float64{r.Series("q", history.Hour).Values["wait_p99_ms"], r.TotalSeries(history.Hour).Values["wait_p99_ms"]} {
				points = slices.DeleteFunc(points, math.IsNaN)
				if got, longest := points[len(points)-1], float64(wait.Milliseconds()); got > longest+1e-5 || got < 0.98*longest {
					t.Errorf("p99 of one wait of %v is %v ms", wait, got)
				}
			}
		}
	})
}
