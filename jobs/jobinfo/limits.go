package jobinfo

// These limits keep a search within the memory of a small container. Parsing stops at them, so the body counts as unread.
const (
	maxValues           = 200_000 // in memory at once, from one parser; each takes about 100 bytes
	maxDecompressed     = 8 << 20
	maxCompressionRatio = 100
)

// maxFullText returns how much text a search writes for a body of the given size. Compression, escapes and references can all make
// the text longer than the body.
func maxFullText(bodySize int) int {
	limitByRatio := maxCompressionRatio * bodySize
	limitBySize := max(bodySize, maxDecompressed) * 3 / 2 // 12 MiB for any body of up to 8 MiB
	return MaxInput + min(limitByRatio, limitBySize)
}

// unreadRest returns a placeholder for the arguments that a limit or an error has left out. It displays as an ellipsis.
func unreadRest() field { return field{value: &node{truncated: true}} }
