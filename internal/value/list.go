package value

import "strings"

// SplitList splits text at its commas, and ignores spaces around the items and a trailing comma. It returns at least
// one item. Other empty items are kept for the caller to refuse, because they suggest a script's unset variable.
func SplitList(text string) []string {
	items := strings.Split(strings.TrimSuffix(strings.TrimSpace(text), ","), ",")
	for i, item := range items {
		items[i] = strings.TrimSpace(item)
	}
	return items
}
