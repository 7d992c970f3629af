package wire

import "strconv"

// Replies of the text protocol.
const (
	Stored      = "STORED\r\n"
	NotStored   = "NOT_STORED\r\n"
	Exists      = "EXISTS\r\n"
	Deleted     = "DELETED\r\n"
	Touched     = "TOUCHED\r\n"
	NotFound    = "NOT_FOUND\r\n"
	OK          = "OK\r\n"
	End         = "END\r\n"
	Reset       = "RESET\r\n"
	Noop        = "MN\r\n"
	BadChunk    = "CLIENT_ERROR bad data chunk\r\n"
	LineTooLong = "CLIENT_ERROR line too long\r\n"
	NoFlush     = "CLIENT_ERROR flush_all not allowed\r\n"
	TooMany     = "SERVER_ERROR too many open connections\r\n"
)

// AppendValue appends the line that precedes a message's body: `VALUE <key> <flags> <size> [<cas>]`. A negative cas
// omits that column.
func AppendValue(buf, key []byte, flags uint32, size int, cas int64) []byte {
	buf = append(buf, "VALUE "...)
	buf = append(buf, key...)
	buf = append(buf, ' ')
	buf = strconv.AppendUint(buf, uint64(flags), 10)
	buf = append(buf, ' ')
	buf = strconv.AppendInt(buf, int64(size), 10)

	if cas >= 0 {
		buf = append(buf, ' ')
		buf = strconv.AppendInt(buf, cas, 10)
	}

	return append(buf, '\r', '\n')
}

// AppendStat appends a line of statistics, such as "STAT uptime 42".
func AppendStat(buf []byte, name, value string) []byte {
	buf = append(buf, "STAT "...)
	buf = append(buf, name...)
	buf = append(buf, ' ')
	buf = append(buf, value...)
	return append(buf, '\r', '\n')
}
