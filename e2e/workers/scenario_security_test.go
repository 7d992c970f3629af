//go:build e2e

package workers

import (
	"bytes"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"qserver/e2e/support/harness"
)

// annPassword needs percent-encoding in a URL.
const annPassword = "s3cret @/+%"

func withLogin(user, password, host string) string {
	return url.UserPassword(user, password).String() + "@" + host
}

func (c *trial) authFile() string {
	file := filepath.Join(c.TempDir(), "users")
	harness.WriteAccounts(c, file, "ann", annPassword, "bob", "s3cret")
	return file
}

// serveTLS starts a server that requires a login and a client certificate, and returns the URL options for the certificates.
func (c *trial) serveTLS() (options string) {
	dir := c.TempDir()
	ca := harness.NewAuthority(c, dir, "ca")
	cert, key := ca.Issue(c, dir, "node", 2)
	c.serve("-auth-file", c.authFile(), "-tls-cert", cert, "-tls-key", key, "-tls-ca", ca.File)
	return "&ca=" + ca.File + "&cert=" + cert + "&key=" + key
}

// brokenTLS resets the connections during a job, and corrupts the ack's response.
func (c *trial) brokenTLS() {
	options := c.serveTLS()
	var corrupt atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		const applicationData = 23
		if response && chunk[0] == applicationData && corrupt.Swap(false) {
			chunk[len(chunk)-1]++
		}
		return true
	})
	address := patientURL(withLogin("ann", annPassword, proxy.address)) + options
	c.work(workerOptions{url: address})
	job, finish := c.startJob()
	proxy.redirect(c.server.Addr)
	finish()
	c.wantRecovered(job)

	job, finish = c.blockingJob()
	c.enqueue(c.produce(address), "jobs", enqueueOptions{}, job)
	c.awaitEvent("start", job, 1)
	corrupt.Store(true)
	finish()
	c.await("a response to corrupt", func() bool { return !corrupt.Load() })
	c.wantRecovered(job)
}

func (c *trial) wrongCredentials() {
	users := c.authFile()
	harness.MustRun(c, "passwd", "-rights", "all=other", users, "bob")
	c.serve("-auth-file", users)
	hosts := c.server.Addr + "," + c.proxy(nil).address
	for user, pattern := range map[string]string{"ann": "auth|login|password|credential", "bob": "permi|denied|right"} {
		address := patientURL(withLogin(user, "s3cret", hosts))
		w, p := c.work(workerOptions{url: address}), c.produce(address)
		w.stopping = true
		c.wantRaised(p, pattern, "job")
		c.await("the worker's exit", func() bool { return !w.Running() })
		if w.Cmd.ProcessState.ExitCode() <= 0 || !regexp.MustCompile("(?i)"+pattern).MatchString(w.Output()) {
			c.Errorf("the worker of %s ended with %v, want an error that matches %q", user, w.Cmd.ProcessState, pattern)
		}
		if strings.Contains(w.Output()+p.Output(), "s3cret") {
			c.Error("the output shows the password")
		}
	}

	// A server without users takes a login for an enqueue. The client may raise or skip the login.
	c.serve()
	c.tryEnqueue(c.produce(patientURL(withLogin("ann", "s3cret", c.server.Addr))), "jobs", enqueueOptions{}, "job")
	var status struct{ Messages struct{ Bytes int } }
	if c.api("GET", "status", nil, &status); status.Messages.Bytes > len(c.encode("jobs", "job")) {
		c.Error("the password was stored as a message on a server without users")
	}
}

// refusalMemory is how long a client sends no further login to a server that has refused one.
const refusalMemory = 10 * time.Second

// staleNode puts a server that has missed a change of password first in the URL. A language's client must also wait
// for the second server, which at first drops its connections, as in an election.
func (c *trial) staleNode() {
	oldUsers := filepath.Join(c.TempDir(), "users")
	harness.WriteAccounts(c, oldUsers, "ann", "revoked")
	stale := c.newServer("-auth-file", oldUsers, "-sync", "never")
	c.serve("-auth-file", c.authFile())

	newURL := func(logins *atomic.Int64) string {
		first := c.proxy(func(_ bool, chunk []byte) bool {
			logins.Add(int64(bytes.Count(chunk, []byte("set login "))))
			return true
		})
		first.redirect(stale.Addr)

		var requests atomic.Int64
		second := c.proxy(func(bool, []byte) bool { return c.subject.framework || requests.Add(1) > 3 })
		return patientURL(withLogin("ann", annPassword, first.address), second.address)
	}

	var logins atomic.Int64
	start := time.Now()
	c.work(workerOptions{url: newURL(new(atomic.Int64))})
	p := c.produce(newURL(&logins))
	jobs := []string{"first", "second", "third"}
	for _, job := range jobs {
		c.enqueue(p, "jobs", enqueueOptions{}, job)
	}

	if got, most := logins.Load(), 1+int64(time.Since(start)/refusalMemory); got > most {
		c.Errorf("the producer sent %d logins to the stale node, want at most %d", got, most)
	}
	c.wantAcked("jobs", jobs...)
}

func (c *trial) wrongCertificate() {
	dir := c.TempDir()
	ca := harness.NewAuthority(c, dir, "ca")
	cert, key := ca.Issue(c, dir, "node", 2)
	c.serve("-tls-cert", cert, "-tls-key", key)
	addresses := []string{"qservers://" + c.server.Addr + "?timeout=50&retry=0"} // an unknown CA
	if l, err := net.Listen("tcp", "127.0.0.2:0"); err == nil {                  // another host name, except on macOS
		addresses = append(addresses, "qservers://"+c.proxyOn(l, nil).address+"?timeout=50&retry=0&ca="+ca.File)
	}
	for _, address := range addresses {
		p := c.produce(address)
		if got := c.tryEnqueue(p, "jobs", enqueueOptions{}, "job").Error; !strings.Contains(strings.ToLower(got), "cert") {
			c.wantItems(0)
			c.Fatalf("%s raised %q, want a certificate error", address, got)
		}
	}
	c.wantItems(0)
}
