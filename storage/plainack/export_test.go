package plainack

// HasTab reports whether g has a tab with something to decide.
func (g *Guard[J]) HasTab() bool { return !g.tab.isEmpty() }
