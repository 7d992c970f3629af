package storage

// CopyAt writes a snapshot of a passive store at lsn, wherever the log ends.
func CopyAt(s *Store, lsn uint64, path string) error {
	if err := s.checkpointer.catchUpTo(lsn); err != nil {
		return err
	}
	return s.checkpointer.file.Backup(path)
}
