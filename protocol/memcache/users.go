package memcache

import (
	"context"
	"time"

	"qserver/access"
)

// Accounts authenticates users and provides their permissions. *access.Accounts implements it.
type Accounts interface {
	// Login returns the user with these credentials, or access.ErrWrongLogin. Any other error means that the
	// credentials could not be checked.
	Login(ctx context.Context, address, name, password string) (access.User, error)

	// User returns the user of that name.
	User(name string) (access.User, bool)

	// Renew returns a previously authenticated user with their current permissions, or false if that login is no longer
	// valid. It runs under the server's lock, so it must not call the Server's methods.
	Renew(access.User) (access.User, bool)
}

// assignUser assigns an authenticated user to c. It returns false if the login has been revoked in the meantime.
func (s *Server) assignUser(c *conn, user access.User) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	c.user = user
	if !s.renewLocked(c) {
		c.user = access.User{}
		return false
	}

	user.BeginUse(c.peer) // until Server.forget
	return true
}

// renewLocked loads the current permissions of c's user. It returns false if the login is no longer valid. The caller
// holds s.mu.
func (s *Server) renewLocked(c *conn) bool {
	user, ok := s.Accounts.Renew(c.user)
	if !ok {
		return false
	}

	c.permissions.Store(user.Permissions)
	return true
}

// RenewUsers applies a change of Accounts to the open connections, which get their users' current permissions. It
// closes those whose login is no longer valid, which releases their unleased messages, and returns their number.
func (s *Server) RenewUsers() int {
	s.mu.Lock()
	defer s.mu.Unlock()

	closed := 0
	for c := range s.conns {
		if c.user.Name == "" {
			continue // it has not logged in
		}

		oldPermissions := c.permissions.Load()
		stillValid := s.renewLocked(c) // updates c.permissions
		if !stillValid {
			c.forceClose()
			closed++
			continue
		}

		permissionsChanged := c.permissions.Load().String() != oldPermissions.String()
		if permissionsChanged && !c.isForwardedToLeader() {
			c.interruptRead() // it may be waiting on a queue that is now forbidden
		}
	}

	return closed
}

// Connection describes an open client connection.
type Connection struct {
	Address string
	User    string // empty if the client has not authenticated
	Since   time.Time
}

// Connections returns the open connections, in no particular order.
func (s *Server) Connections() []Connection {
	s.mu.Lock()
	defer s.mu.Unlock()

	connections := make([]Connection, 0, len(s.conns))
	for c := range s.conns {
		connections = append(connections, Connection{
			Address: c.peer,
			User:    c.user.Name,
			Since:   time.UnixMilli(c.since),
		})
	}
	return connections
}
