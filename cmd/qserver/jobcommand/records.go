package jobcommand

import (
	"bytes"
	"log/slog"
	"unicode/utf8"
)

// maxRecordText is the most output that one record holds. A longer line continues in the next record.
const maxRecordText = 16 << 10

// recorder turns one command's standard error into log records, one for each line.
type recorder struct {
	log     *slog.Logger // writes to records
	records bytes.Buffer
	pending []byte // the start of an unfinished line
}

// add returns the records for the lines that text completes. The result is valid until the next call.
func (r *recorder) add(text []byte) []byte {
	r.records.Reset()
	rest := append(r.pending, text...)

	for {
		line, after, complete := bytes.Cut(rest, []byte("\n"))
		switch {
		case len(line) > maxRecordText:
			end := maxRecordText
			for end > maxRecordText-utf8.UTFMax && !utf8.RuneStart(line[end]) {
				end--
			}
			r.record(line[:end])
			rest = rest[end:]
		case complete:
			r.record(bytes.TrimSuffix(line, []byte("\r")))
			rest = after
		default:
			r.pending = append(r.pending[:0], rest...)
			return r.records.Bytes()
		}
	}
}

// finish returns the record for a last line that lacks its line end, if there is one.
func (r *recorder) finish() []byte {
	if len(r.pending) == 0 {
		return nil
	}
	return r.add([]byte("\n"))
}

func (r *recorder) record(line []byte) { r.log.Info("command output", "output", string(line)) }
