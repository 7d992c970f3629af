package tally

import "testing"

func TestOrder(t *testing.T) {
	const restart = -1
	for name, tt := range map[string]struct {
		deliveries []int
		ok         bool
	}{
		"in order":               {[]int{0, 3, 1, 2}, true},
		"retry":                  {[]int{0, 0, 1, 2}, true},
		"unacknowledged":         {[]int{4, 3}, true},
		"lost acks":              {[]int{0, 1, restart, 0, 1, 2}, true},
		"overtaken retry":        {[]int{0, 1, 0}, false},
		"swapped":                {[]int{0, restart, 2, 1}, false},
		"skipped before a crash": {[]int{1, restart, 0, 1, 2}, false},
	} {
		var all Tally
		var o Order
		for range 5 {
			n, _ := all.Next()
			if o.Assign(n, n/3); n < 4 {
				all.Acknowledge(n)
			}
		}
		for _, n := range tt.deliveries {
			if n == restart {
				o.Restart()
			} else {
				o.Deliver(n)
			}
		}
		if checked, wrong := o.Check(&all); checked == 0 || (wrong == 0) != tt.ok {
			t.Errorf("%s: %d of %d deliveries are out of order", name, wrong, checked)
		}
	}
}

func TestKey(t *testing.T) {
	for name, tt := range map[string]struct {
		confirmed, unknown, waiting []int
		ok                          bool
	}{
		"last version":            {[]int{1, 2}, nil, []int{2}, true},
		"canceled":                {[]int{1, Canceled}, nil, nil, true},
		"interrupted cancel":      {[]int{1}, []int{Canceled}, nil, true},
		"interrupted replacement": {[]int{1}, []int{2}, []int{1, 2}, true},
		"lost":                    {[]int{1}, []int{2}, nil, false},
		"outdated":                {[]int{1, 2}, nil, []int{1}, false},
		"not replaced":            {[]int{1, 2}, nil, []int{1, 2}, false},
		"duplicate":               {[]int{1}, nil, []int{1, 1}, false},
		"not canceled":            {[]int{1, Canceled}, nil, []int{1}, false},
	} {
		var k Key
		for _, version := range tt.confirmed {
			k.Send(version)
			k.Confirm()
		}
		for _, version := range tt.unknown {
			k.Send(version)
		}
		if got := k.Allows(tt.waiting); got != tt.ok {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
