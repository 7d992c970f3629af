package checkpoint

// UnpinLog closes the log reader if the tree has every record and the log has moved on to a new segment. The reader
// would otherwise stay in the old segment until the next record, and prevent its release. The caller must hold the
// writer lock (see File).
func (f *File) UnpinLog() error {
	readerSegment := f.base.Place.Segment
	if f.ulog.End().Segment == readerSegment {
		return nil
	}

	// Check this second, to notice a concurrent record that has just started the new segment. That segment may not be
	// durable yet, and needs its predecessor until it is.
	if treeIsBehind := f.ulog.Written() != f.base.Position; treeIsBehind {
		return nil
	}
	return f.closeReader()
}
