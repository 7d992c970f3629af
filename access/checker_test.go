package access_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/access"
)

// passwords has the users ann and bob, whose password is secret. Verifying one takes a tenth of a second.
type passwords struct{ remembers bool }

func (p passwords) permission(user, password string) bool {
	return (user == "ann" || user == "bob") && password == "secret"
}

func (p passwords) Remembers(user, password string) bool {
	return p.remembers && p.permission(user, password)
}

func (p passwords) Verify(ctx context.Context, user, password string) bool {
	select {
	case <-time.After(100 * time.Millisecond):
		return p.permission(user, password)
	case <-ctx.Done():
		return false
	}
}

// times checks a wrong login for each user, all at once, and returns how long each of them took.
func times(c *access.Checker, address string, users []string) []time.Duration {
	took := make([]time.Duration, len(users))
	var wg sync.WaitGroup
	for i, user := range users {
		wg.Go(func() {
			start := time.Now()
			c.Check(context.Background(), address, user, "wrong")
			took[i] = time.Since(start)
		})
		synctest.Wait()
	}
	wg.Wait()
	return took
}

// Many guesses at a time from one address: the answers take as long for a name that exists as for others.
func TestTimeDoesNotTellWhoExists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &access.Checker{Passwords: passwords{}}
		for _, others := range []int{0, 3, 4, 9} {
			var users []string
			for i := range others {
				users = append(users, fmt.Sprint("nobody", i))
			}
			exists := times(c, "192.0.2.1", append(users, "ann"))
			missing := times(c, "192.0.2.1", append(users, "eve"))
			if exists[others] != missing[others] {
				t.Errorf("beside %d others: a user's answer takes %v, nobody's %v", others, exists[others], missing[others])
			}
		}
		for _, user := range []string{"ann", "eve"} { // the same name again and again
			took := times(c, "192.0.2.1", []string{user, user, user, user, user})
			if took[3] != 1100*time.Millisecond || took[4] != 2200*time.Millisecond {
				t.Errorf("%s: the fourth guess takes %v, the fifth %v; want 1.1 s and 2.2 s", user, took[3], took[4])
			}
		}
	})
}

func TestGuessesHoldUpNobodyElse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &access.Checker{Passwords: passwords{}}
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { c.Check(t.Context(), "2001:db8::1", "ann", "wrong") })
		}
		synctest.Wait()
		time.Sleep(500 * time.Millisecond) // four have been verified and wait for their answer
		for _, tt := range []struct {
			address, user string
			want          time.Duration
		}{
			{"2001:db8::1", "bob", 100 * time.Millisecond},
			{"2001:db8:0:1::1", "ann", 100 * time.Millisecond},
			{"2001:db8::2", "ann", 4700 * time.Millisecond}, // of the same network: behind the others
		} {
			start := time.Now()
			if permission, err := c.Check(t.Context(), tt.address, tt.user, "secret"); !permission || err != nil || time.Since(start) > tt.want+time.Second {
				t.Errorf("%s from %s: got %v, error %v after %v; want true after %v", tt.user, tt.address, permission, err, time.Since(start), tt.want)
			}
		}
		wg.Wait()
	})
}

// watched counts the passwords of which somebody could learn whether they are right.
type watched struct {
	passwords
	compared *atomic.Int64
}

func (w watched) Remembers(user, password string) bool {
	w.compared.Add(1)
	return w.passwords.Remembers(user, password)
}

func (w watched) Verify(ctx context.Context, user, password string) bool {
	permission := w.passwords.Verify(ctx, user, password)
	if ctx.Err() == nil {
		w.compared.Add(1)
	}
	return permission
}

// Who hangs up as soon as a right password would have been answered guesses no faster than others, and keeps nobody out.
func TestHangingUpIsNoWayToGuess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, patience := range []time.Duration{20 * time.Millisecond, 150 * time.Millisecond} {
			var compared atomic.Int64
			c := &access.Checker{Passwords: watched{passwords{remembers: true}, &compared}}
			var wg sync.WaitGroup
			for range 5000 { // in 10 s
				wg.Go(func() {
					ctx, hangUp := context.WithTimeout(t.Context(), patience)
					defer hangUp()
					c.Check(ctx, "192.0.2.1", "ann", "wrong")
				})
				time.Sleep(2 * time.Millisecond)
			}
			wg.Wait()
			if n := compared.Load(); n > 68+4*11 { // as many as wait at a time, and four a second
				t.Errorf("who waits for %v had %d passwords compared in 10 s", patience, n)
			}
			begun := time.Now()
			for _, user := range []string{"ann", "bob"} {
				if permission, err := c.Check(t.Context(), "192.0.2.1", user, "secret"); !permission || err != nil || time.Since(begun) > 2*time.Second {
					t.Errorf("%s after that: got %v, %v after %v", user, permission, err, time.Since(begun))
				}
			}
			time.Sleep(time.Minute) // all is forgotten
		}
	})
}

func TestCheckGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &access.Checker{Passwords: passwords{remembers: true}}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for range 68 {
			wg.Go(func() { c.Check(ctx, "unix", "ann", "wrong") })
		}
		synctest.Wait()
		if permission, err := c.Check(ctx, "unix", "ann", "secret"); permission || !errors.Is(err, access.ErrTooManyLogins) {
			t.Errorf("the 69th login at a time: got %v, %v; want %v", permission, err, access.ErrTooManyLogins)
		}
		if permission, err := c.Check(ctx, "unix", "bob", "secret"); !permission || err != nil {
			t.Errorf("another user: got %v, %v", permission, err)
		}
		wg.Wait()
		if permission, err := c.Check(ctx, "unix", "bob", "wrong"); permission || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without time: got %v, %v; want %v", permission, err, context.DeadlineExceeded)
		}
		if permission, err := c.Check(t.Context(), "unix", "ann", "secret"); !permission || err != nil {
			t.Errorf("afterwards: got %v, %v", permission, err)
		}
	})
}

// Correct logins are no flood of guesses, however many wait, and even if a few clients have an old password.
func TestManyCorrectLoginsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &access.Checker{Passwords: passwords{}}
		var wg sync.WaitGroup
		for i := range 100 {
			password := "secret"
			if i%40 == 0 {
				password = "old"
			}
			wg.Go(func() {
				if permission, err := c.Check(t.Context(), "192.0.2.1", "ann", password); permission != (password == "secret") || err != nil {
					t.Errorf("login %d with the password %s: got %v, %v", i, password, permission, err)
				}
			})
			synctest.Wait()
		}
		wg.Wait()
	})
}

func TestEmptyNameHoldsUpNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &access.Checker{Passwords: passwords{}}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for range 12 {
			wg.Go(func() { c.Check(ctx, "192.0.2.1", "", "wrong") })
		}
		synctest.Wait()
		begun := time.Now()
		if permission, err := c.Check(ctx, "192.0.2.1", "ann", "secret"); !permission || time.Since(begun) > time.Second {
			t.Errorf("got %v, %v after %v", permission, err, time.Since(begun))
		}
		wg.Wait()
	})
}
