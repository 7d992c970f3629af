package memcache_test

import (
	"crypto/tls"
	"errors"
	"math/rand/v2"
	"net"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"qserver/internal/tlswire"
)

// overTLS makes the servers that start on TCP speak TLS. Only runOverTLS sets it.
var overTLS bool

// runOverTLS repeats tests with TLS on their TCP connections. They must not be parallel.
func runOverTLS(t *testing.T, tests ...func(*testing.T)) {
	overTLS = true
	defer func() { overTLS = false }()

	for _, test := range tests {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		t.Run(name[strings.LastIndex(name, ".")+1:], test)
	}
}

func TestOverTLS(t *testing.T) {
	runOverTLS(t,
		TestTranscripts, TestBadInput, TestRandomClients, TestBinaryLimits, TestRefusedBodiesAreNeverRun,
		TestHalfCloseAfterACommand, TestHalfCloseInABody, TestHangUpGivesBack, TestQuitReturnsWhatIsHeld, TestNoMessageForTheDead,
		TestLargeBodies, TestShortReplyReleasesReplyMemory, TestFrameBehindLargeBody, TestPipelineInSlices,
		TestBurstOfSetsUnread, TestBothSidesWrite, TestUnreadRepliesAreNotBuffered, TestUnreadMessageHoldsUpNobody,
		TestCommandDuringReply, TestLongCommandHoldsUpNobody, TestWaits, TestWaitAfterClose, TestInputBehindAWait,
		TestIdleTimeoutOfOne, TestEndOfConnectionsAtRest, TestPanic, TestFollowerAnswersHalfClosed, TestFollowerNoticesHangUp,
	)
}

// newTLSConfig returns a configuration that suits both a server and its clients.
func newTLSConfig(t testing.TB) *tls.Config {
	own, roots := newCertificate(t)
	return &tls.Config{
		Certificates:     []tls.Certificate{own},
		RootCAs:          roots,
		ServerName:       "queue",
		CurvePreferences: []tls.CurveID{tls.CurveP256}, // the cheapest handshake
	}
}

// secureConn is a TLS client on TCP, whose records are split at random places.
type secureConn struct {
	*tls.Conn
	tcp *net.TCPConn
}

func newSecureConn(nc net.Conn, config *tls.Config) secureConn {
	const seed = 1 // the sizes of the records and the timing vary enough
	splitter := splittingConn{Conn: nc, rng: rand.New(rand.NewPCG(seed, 0))}
	c := secureConn{Conn: tls.Client(splitter, config), tcp: nc.(*net.TCPConn)}
	c.Handshake() // the next read or write reports a failure
	return c
}

func (c secureConn) SetLinger(seconds int) error { return c.tcp.SetLinger(seconds) }

func (c secureConn) CloseWrite() error { return errors.Join(c.Conn.CloseWrite(), c.tcp.CloseWrite()) }

// splittingConn sends half of its writes in two packets or more. crypto/tls calls Write under a lock.
type splittingConn struct {
	net.Conn
	rng *rand.Rand
}

func (c splittingConn) Write(data []byte) (sent int, err error) {
	for sent < len(data) && err == nil {
		size := len(data) - sent
		if c.rng.IntN(2) == 0 {
			size = 1 + c.rng.IntN(size)
		}

		var n int
		n, err = c.Conn.Write(data[sent : sent+size])
		sent += n
		runtime.Gosched() // lets the server read this part alone
	}
	return sent, err
}

// secured runs a TLS handshake between the two ends of a connection, as the nodes of a cluster do.
func secured(follower, leader net.Conn, config *tls.Config) (_, _ net.Conn, err error) {
	client, server := tls.Client(follower, config), tls.Server(&tlswire.Transport{Conn: leader}, config)
	accepted := make(chan error, 1)
	go func() { accepted <- server.Handshake() }()
	return client, server, errors.Join(client.Handshake(), <-accepted)
}
