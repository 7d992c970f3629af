package checkpoint

// UnpinLog closes the log reader if the tree has every record and the log has moved on to a new segment. The reader
// would otherwise stay in the old segment until the next record, and prevent its release. The caller must hold the
// writer lock (see File).
func (f *File) UnpinLog() error {
	// Check the segment before the position: a segment that was started for a record may not be durable yet, and needs
	// its predecessor until it is.
	if f.ulog.End().Segment == f.base.Place.Segment || f.ulog.Written() != f.base.Position {
		return nil
	}
	return f.closeReader()
}
