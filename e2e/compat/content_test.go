//go:build e2e

package compat

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/bradfitz/gomemcache/memcache"
)

// The recorded data directories hold what fill has written. Recordings never change, so new content must depend on the release.

const jobs, ackedJobs = 20, 3

// halves are the prefixes of two equal sets of queues. A checkpoint lies between them, so that after a crash one is in the tree and
// the other in the log.
var halves = []string{"tree.", "log."}

func job(i int) []byte {
	switch i {
	case 5:
		return nil
	case 6:
		return bytes.Repeat([]byte("larger than a page "), 4000)
	}
	return fmt.Appendf(nil, "job %d \x00\xff\r\nEND\r\n", i)
}

func fill(t *testing.T, s *server, release string) {
	c := s.client()
	set := func(key, body string) { t.Helper(); must(t, c.Set(&memcache.Item{Key: key, Value: []byte(body)})) }
	for _, p := range halves {
		s.mustRequest("POST /rpc/synchronize?hard")
		for i := range jobs {
			must(t, c.Set(&memcache.Item{Key: p + "jobs", Value: job(i), Flags: uint32(i) << 27}))
		}
		for i := range ackedJobs {
			take(t, c, p+"jobs", job(i))
		}
		if newestFormat(release) >= 3 {
			fillFormat3(t, s, p)
		} else {
			_, err := c.Get(p + "jobs/lease=3600") // still reserved when the server stops
			must(t, err)
		}
		if newestFormat(release) >= 4 {
			fillFormat4(t, s, p)
		}
		if newestFormat(release) >= 5 {
			fillFormat5(t, s, p)
		}
		set(p+"優先", "second")
		set(p+"優先/pri=1", "first")
		set(p+"later/delay=315360000", "delayed") // ten years, the maximum
		set(p+"saved", "step 1")
		item, err := c.Get(p + "saved")
		must(t, err)
		item.Value = []byte("step 2")
		must(t, c.CompareAndSwap(item))
		if release == firstRelease {
			continue
		}
		s.mustRequest("PATCH /api/v1/queues/" + p + `failed/settings {"max_deliveries":7}`)
		s.mustRequest("PUT /api/v1/cron/" + p + `report {"queue":"reports","line":"0 6 * * *","body":"daily","paused":true}`)
		set(p+"failed/trace=request-1", "dead")
		_, err = c.Get(p + "failed")
		must(t, err)
		set(p+"failed/fail/bury", "no paper")
	}
	s.mustRequest("POST /rpc/synchronize")
	if newestFormat(release) >= 4 {
		awaitFormat(t, newestFormat(release), s) // the content of a release must activate no later format
	}
}

// take reserves and acks the next message, which must have this body.
func take(t *testing.T, c *memcache.Client, queue string, body []byte) *memcache.Item {
	t.Helper()
	item, err := c.Get(queue)
	must(t, err)
	if !bytes.Equal(item.Value, body) {
		t.Fatalf("%s: got %.40q, want %.40q", queue, item.Value, body)
	}
	must(t, c.Delete(queue))
	return item
}

// consume checks that the server has what fill has written, and no other message in those queues.
func consume(t *testing.T, s *server, release string) {
	c := s.client()
	kick := func(queue, body string) {
		t.Helper()
		_, err := c.Increment(queue+"/kick", 10)
		must(t, err)
		take(t, c, queue, []byte(body))
	}
	for _, p := range halves {
		if newestFormat(release) >= 3 {
			consumeFormat3(t, s, p)
		}
		if newestFormat(release) >= 4 {
			consumeFormat4(t, s, p)
		}
		if newestFormat(release) >= 5 {
			consumeFormat5(t, s, p)
		}
		for i := ackedJobs; i < jobs; i++ {
			if item := take(t, c, p+"jobs", job(i)); item.Flags != uint32(i)<<27 {
				t.Errorf("job %d has flags %#x", i, item.Flags)
			}
		}
		take(t, c, p+"優先", []byte("first"))
		take(t, c, p+"優先", []byte("second"))
		take(t, c, p+"saved", []byte("step 2"))
		s.shows("queues/"+p+"later", `"delayed":1,`)
		kick(p+"later", "delayed")
		if release != firstRelease {
			s.shows("queues/"+p+"failed/settings", `"max_deliveries":{"value":7,`)
			s.shows("queues/"+p+"failed/messages?state=dead", "no paper", "request-1")
			s.shows("cron/"+p+"report", "0 6 * * *", "daily", `"paused":true`)
			kick(p+"failed", "dead")
		}
		for _, queue := range []string{"jobs", "優先", "saved", "later", "failed"} {
			if _, err := c.Get(p + queue); !errors.Is(err, memcache.ErrCacheMiss) {
				t.Errorf("%s is not empty: %v", p+queue, err)
			}
		}
	}
}
