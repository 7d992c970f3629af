package access

import (
	"sync/atomic"
	"time"
)

// Usage says when a user's login was last used on this server.
type Usage struct {
	User      string
	Since     time.Time // when the server loaded the user; earlier use is unknown
	LastLogin time.Time // zero if there was none
	From      string    // the client's address at LastLogin
	LastUse   time.Time // when its last connection or request ended, or now if one is open
	Open      int       // connections and running requests
}

// usageRecord is shared by all copies of a User, and is kept across reloads. It needs no lock.
type usageRecord struct {
	since     time.Time
	lastLogin atomic.Pointer[loginRecord]
	lastEndMS atomic.Int64
	open      atomic.Int64
}

type loginRecord struct {
	at   time.Time
	from string
}

// BeginUse records that a connection or request from address has authenticated as u. Call EndUse when it ends. Both do
// nothing unless u came from Accounts.
func (u User) BeginUse(address string) {
	if u.usage != nil {
		u.usage.open.Add(1)
		u.usage.lastLogin.Store(&loginRecord{at: time.Now(), from: address})
	}
}

// EndUse records the end of a connection or request that BeginUse has recorded.
func (u User) EndUse() {
	if u.usage != nil {
		u.usage.lastEndMS.Store(time.Now().UnixMilli())
		u.usage.open.Add(-1)
	}
}

// SecretUser returns the user that stands for all clients that authenticate with the server's secret.
func (a *Accounts) SecretUser() User { return User{Name: Secret, usage: &a.secretUsage} }

// Usage returns an entry for each user of the loaded file, and one for Secret, in no particular order.
func (a *Accounts) Usage() (all []Usage) {
	for name, user := range a.file.Load().accounts {
		all = append(all, user.usage.read(name))
	}
	return append(all, a.secretUsage.read(Secret))
}

// read returns the record's current values. It loads them in the opposite order to that of the stores, so that a login
// is always either open or has an end.
func (r *usageRecord) read(name string) Usage {
	usage := Usage{User: name, Since: r.since}
	login := r.lastLogin.Load()
	if login == nil {
		return usage
	}

	usage.LastLogin = login.at
	usage.From = login.from
	usage.Open = int(r.open.Load())
	usage.LastUse = time.UnixMilli(r.lastEndMS.Load())
	if usage.Open > 0 {
		usage.LastUse = time.Now()
	}
	return usage
}

// inheritUsage gives each user its record from the previous file, which may be nil, or else a new one. f must not be in
// use yet.
func (f *File) inheritUsage(previous *File) {
	for name, user := range f.accounts {
		if previous != nil && previous.accounts[name] != nil {
			user.usage = previous.accounts[name].usage
		} else {
			user.usage = &usageRecord{since: time.Now()}
		}
	}
}
