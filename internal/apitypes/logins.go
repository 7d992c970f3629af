package apitypes

// Logins says when each user last logged in on a server, or on any node of its cluster.
type Logins struct {
	Users   []Login         `json:"users"`   // sorted by name
	Missing []MissingServer `json:"missing"` // empty if the list is complete
}

// Login describes the use of one user's login. Times are Unix milliseconds.
type Login struct {
	User         string `json:"user"`
	Open         int    `json:"open"` // memcached connections and running HTTP requests
	LastLoginMS  int64  `json:"last_login_ms,omitempty"`
	From         string `json:"from,omitempty"`        // the client's address at its last login
	LastUseMS    int64  `json:"last_use_ms,omitempty"` // the last time at which Open was not 0
	KnownSinceMS int64  `json:"known_since_ms"`        // a node may have forgotten any earlier use
}

// MissingServer is a server whose logins are not included.
type MissingServer struct {
	Server string `json:"server"`
	Reason string `json:"reason"`
}
