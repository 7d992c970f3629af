package datadir

import "encoding/json"

// Role is the content of the file at RolePath. It preserves across restarts a change of role that did not come from the
// server's command line. It applies only until the master on the command line changes.
type Role struct {
	Configured string `json:"command_line"` // host:port of the master on the command line, or "" for none
	Master     string `json:"follows"`      // host:port of the actual master, or "" if this server is the master
}

// WriteRole durably replaces the role that is stored in the data directory dir.
func WriteRole(dir string, role Role) error {
	content, err := json.Marshal(role)
	if err != nil {
		return err
	}
	return WriteFile(RolePath(dir), append(content, '\n'))
}
