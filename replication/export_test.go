package replication

import (
	"context"
	"io"
	"net"

	"qserver/storage/queue"
)

// Once is one connection of a slave.
func Once(s *Slave, ctx context.Context) error { return s.connectAndReplicate(ctx) }

// ServeConn serves a slave on conn, without HTTP or authentication.
func (m *Master) ServeConn(conn net.Conn) { m.serve(conn, nil, &hello{maxFormat: queue.NewestFormat}) }

// ReadFrames reads frames until an error and returns their kinds.
func ReadFrames(r io.Reader) (kinds []byte, err error) {
	f := frameReader{r: r, maxPayload: maxRecords}
	for {
		kind, _, err := f.next()
		if err != nil {
			return kinds, err
		}
		kinds = append(kinds, kind)
	}
}

// RecordsAt is how many bytes of a records frame lie before its records.
const RecordsAt = frameHeaderLen + recordsHeadLen

// GreetingLen is how many bytes a master sends before it streams.
func GreetingLen() int { return len(new(welcome).append(nil)) }

// Frame is a frame of this kind with this payload, and a sum that holds.
func Frame(kind byte, payload []byte) []byte {
	return endFrame(append(beginFrame(nil, kind), payload...))
}

// AppendRefused is the frame of a refusal.
func AppendRefused(r *Refused) []byte { return r.append(nil) }

// FrameHeaderLen is the length of a frame's header.
const FrameHeaderLen = frameHeaderLen

// Prove is the header with which a client answers a challenge.
func Prove(challenge, password, method, uri string) string {
	return authorization(digestFields(challenge), linkPlain, password, method, uri)
}

// ProveAfterFallback is like Prove, for a client whose TLS handshake has failed.
func ProveAfterFallback(challenge, password, method, uri string) string {
	return authorization(digestFields(challenge), linkFallback, password, method, uri)
}
