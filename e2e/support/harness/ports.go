package harness

import (
	"fmt"
	"net"
	"sync"
	"syscall"
	"testing"
)

// Test packages run as concurrent processes. Each reserves blocks of ports by listening on a block's first port until it
// exits. All blocks are below the ephemeral range, so no outgoing connection takes the port of a server that restarts.
// They are also below the fixed ports of the clusters recorded in e2e/compat.
const firstPort, endPort, blockSize = 12000, 17000, 100

var ports struct {
	sync.Mutex
	used   int            // ports from firstPort on that were returned or skipped
	blocks []net.Listener // referenced, so that the garbage collector does not close them
}

// FreeAddress returns an unused loopback address that no other test gets, in this process or another.
func FreeAddress(t testing.TB) string {
	t.Helper()
	ports.Lock()
	defer ports.Unlock()

	for firstPort+ports.used < endPort {
		port := firstPort + ports.used
		address := fmt.Sprint("127.0.0.1:", port)

		// Ports come in blocks. A process claims a block by listening on its first port until it exits.
		startsBlock := port%blockSize == 0
		if startsBlock {
			claim, err := net.Listen("tcp", address)
			if err != nil { // another process has this block, so skip it
				ports.used += blockSize
				continue
			}
			ports.blocks = append(ports.blocks, claim)
		}

		ports.used++
		if !startsBlock && canBind(port) {
			return address
		}
	}

	t.Fatal("no free port was found")
	return ""
}

// canBind reports whether a loopback port is free. It blocks forks while it probes, because a child would keep the
// port bound until its exec.
func canBind(port int) bool {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()

	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return false
	}
	defer syscall.Close(fd)

	loopback := &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}
	return syscall.Bind(fd, loopback) == nil
}

// PortOf returns the port of host:port.
func PortOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// WaitListening waits until a program listens on the address.
func WaitListening(t testing.TB, address string) {
	t.Helper()

	Eventually(t, "a program at "+address, func() bool {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return false
		}

		conn.Close()
		return true
	})
}
