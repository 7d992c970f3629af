package storage

// MessageGroupsWithin is MessageGroups with another budget, in bytes.
func MessageGroupsWithin(s *Store, name []byte, limit int, budget int64) ([]MessageGroup, bool, error) {
	return s.messageGroups(name, limit, budget)
}
