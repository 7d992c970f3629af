//go:build !portable

package memcache_test

import (
	"bufio"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"regexp"
	"runtime"
	"testing"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"qserver/protocol/memcache"
	"qserver/storage"
)

func TestDispatchersOverTLS(t *testing.T) {
	runOverTLS(t,
		TestWaitingGetsStartNoGoroutines, TestMessageBeforeTheWaitBegins, TestIdleTimeoutAppliesAfterAWait,
		TestResumedGetNoticesHangUp, TestHalfCloseInTheLastPacket, TestStalledPeersMissNoReply,
		TestManyProducersGatherAndDisperse, TestCrowdMembersCanBlock, TestMovingConnectionsMissNothing,
		TestLightLoadLeavesThePollerAfterATimeout,
	)
}

// One peer stalls in its first bytes, which with TLS are those of the handshake. Another stops reading until its socket is
// full. Others are served meanwhile, and it then gets every reply.
func TestStalledPeersMissNoReply(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // one dispatcher
	s := start(t, tcp, func(_ *memcache.Server, o *storage.Options) { o.Sync = storage.SyncNever })
	other := s.parked()
	body := repeat("x", 10_000)
	other.do(fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", len(body), body), "STORED\r\n")

	silent, err := net.Dial("tcp", s.ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	silent.Write([]byte("g"))

	slow, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	defer slow.Close()
	slow.SetDeadline(time.Now().Add(waitLimit))

	const requests = 1000 // their replies exceed the kernel's buffers
	const perWrite = 5    // few enough for the dispatcher to send their replies itself
	for range requests / perWrite {
		io.WriteString(slow, repeat("get q/peek\r\n", perWrite))
		other.wantOpen()
	}

	want := fmt.Sprintf("VALUE q/peek 0 %d\r\n%s\r\nEND\r\n", len(body), body)
	replies, got := bufio.NewReader(slow), make([]byte, len(want))
	for i := range requests {
		if _, err := io.ReadFull(replies, got); err != nil || string(got) != want {
			t.Fatalf("reply %d is %.40q, %v; want %.40q", i, got, err, want)
		}
	}
}

// A TLS client can end its stream with an alert alone, which leaves the socket open.
func TestClosingAlertEndsAWait(t *testing.T) {
	for name, together := range map[string]bool{"with the get": true, "later": false} {
		t.Run(name, func(t *testing.T) {
			eachTLSVersion(t, func(t *testing.T, s *server, c *recordClient) {
				c.transport.holding = together
				c.send("get q/t=600000/lease=600\r\n")
				if !together {
					s.awaitWaiters(1)
				}

				c.nc.(*tls.Conn).CloseWrite()
				c.transport.SetWriteDeadline(time.Time{}) // CloseWrite has set one
				c.transport.Conn.Write(c.transport.held)

				c.want("END\r\n")
				c.wantEnd()
				if c.err != io.EOF {
					t.Errorf("the stream ended with %v, want EOF", c.err)
				}
				s.awaitWaiters(0)
			})
		})
	}
}

// OpenSSL and Java may replace their keys at any time, and ask the server to replace its own.
func TestTLSKeyUpdates(t *testing.T) {
	s := start(t, tcp, nil)
	c := dialRecords(t, s, tls.VersionTLS13)
	w := newRecordWriter(t, c)

	c.transport.Write(w.keyUpdate())
	c.transport.Write(w.data(recordSet))
	c.want("STORED\r\n")

	// In one packet with requests, and then split during a wait.
	c.transport.Write(append(append(w.data("version\r\n"), w.keyUpdate()...), w.data("get other/t=600000\r\n")...))
	c.want(version)
	s.awaitWaiters(1)
	for _, b := range w.keyUpdate() {
		c.transport.Write([]byte{b})
	}
	s.dial().do("set other 0 0 1\r\ny\r\n", "STORED\r\n")
	c.want("VALUE other/t=600000 0 1\r\ny\r\nEND\r\n")

	c.transport.Write(w.data("delete other\r\n"))
	c.want("DELETED\r\n")
}

// recordWriter encrypts a client's TLS 1.3 records (RFC 8446, sections 5.2 and 7), because crypto/tls cannot start a key update.
type recordWriter struct {
	t        *testing.T
	suite    uint16
	secret   []byte
	sequence uint64
}

// newRecordWriter takes over from a client that has sent one record since its handshake.
func newRecordWriter(t *testing.T, c *recordClient) *recordWriter {
	logged := regexp.MustCompile(`CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)`).FindStringSubmatch(c.keyLog.String())
	secret, err := hex.DecodeString(logged[1])
	if err != nil {
		t.Fatal(err)
	}
	return &recordWriter{t: t, suite: c.nc.(*tls.Conn).ConnectionState().CipherSuite, secret: secret, sequence: 1}
}

func (w *recordWriter) data(text string) []byte {
	const applicationData = 23
	return w.record(applicationData, []byte(text))
}

// keyUpdate returns a record that requests an update, and switches to the next key.
func (w *recordWriter) keyUpdate() []byte {
	const handshake, keyUpdate, updateRequested = 22, 24, 1
	record := w.record(handshake, []byte{keyUpdate, 0, 0, 1, updateRequested})

	w.secret = w.expand("traffic upd", sha256.Size)
	w.sequence = 0
	return record
}

func (w *recordWriter) record(contentType byte, content []byte) []byte {
	aead, err := chacha20poly1305.New(w.expand("key", chacha20poly1305.KeySize))
	if w.suite == tls.TLS_AES_128_GCM_SHA256 {
		block, _ := aes.NewCipher(w.expand("key", 16))
		aead, err = cipher.NewGCM(block)
	}
	if err != nil {
		w.t.Fatal(err)
	}

	nonce := w.expand("iv", aead.NonceSize())
	binary.BigEndian.PutUint64(nonce[4:], binary.BigEndian.Uint64(nonce[4:])^w.sequence)
	w.sequence++

	header := binary.BigEndian.AppendUint16([]byte{23, 3, 3}, uint16(len(content)+1+aead.Overhead()))
	return append(header, aead.Seal(nil, nonce, append(content, contentType), header)...)
}

func (w *recordWriter) expand(label string, size int) []byte {
	label = "tls13 " + label
	key, err := hkdf.Expand(sha256.New, w.secret, string([]byte{0, byte(size), byte(len(label))})+label+"\x00", size)
	if err != nil {
		w.t.Fatal(err)
	}
	return key
}
