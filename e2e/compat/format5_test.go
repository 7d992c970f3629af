//go:build e2e

package compat

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// This file has the part of the recorded content that only releases with format 5 write. Each batch is called "run",
// and has a queue of its own for the callback, such as "open", and one for the members, such as "open.rows".

// openBatch stores a callback, whose body is the name of its queue.
func (h half) openBatch(queue, options string) {
	h.t.Helper()
	h.add(queue+"/callback=run"+options, queue, "STORED")
}

func (h half) join(queue, options string, bodies ...string) {
	h.t.Helper()
	for _, body := range bodies {
		h.set(queue+".rows/join="+h.prefix+queue+":run"+options, body)
	}
}

func (h half) bury(queue, body string) {
	h.t.Helper()
	h.reserve(queue, body)
	h.set(queue+"/fail/bury", "bad row")
}

func fillFormat5(t *testing.T, s *server, p string) {
	h := half{t, harness.MustDial(t, s.Addr), p}
	defer h.conn.Close()

	harness.Eventually(t, "the activation of format 5, which needs every replica", func() bool {
		status, _ := s.request("PATCH /api/v1/queues/" + p + `rated/settings {"group_rate":0.001}`)
		return status/100 == 2
	})
	h.set("rated/group=a", "a 1")
	h.set("rated/group=a", "a 2")

	h.openBatch("open", "/idle=720h/dedup=run-1/pri=7/trace=request-2")
	h.join("open", "", "done", "done later", large("waiting"))
	h.take("open.rows", "done")

	h.openBatch("closed", "")
	h.join("closed", "", "retried", "dead", "dead later")
	h.join("closed", "/delay="+tenYears, "delayed")
	h.join("closed", "/delay="+tenYears+"/retry", "second attempt")
	h.take("closed.rows", "retried")
	h.bury("closed.rows", "dead")
	h.delete("closed/callback=run/close", "DELETED")

	h.openBatch("finished", "")
	h.join("finished", "", "done", "done", "done", "dead", "dead")
	h.add("finished.rows/key=row/join="+p+"finished:run", "canceled", "STORED")
	h.take("finished.rows", "done", "done", "done")
	h.bury("finished.rows", "dead")
	h.bury("finished.rows", "dead")
	h.delete("finished.rows/key=row", "DELETED")
	h.delete("finished/callback=run/close", "DELETED")
	s.awaitCallback(p + "finished")

	h.openBatch("aborted", "")
	h.join("aborted", "", "waiting")
	h.delete("aborted/callback=run/abort", "DELETED")

	h.openBatch("deleted", "")
	h.join("deleted", "", "orphan")
	s.mustRequest("DELETE /api/v1/queues/" + p + "deleted/batches/run")

	if p != halves[len(halves)-1] {
		return
	}
	// The first half's batches are in the tree by now, so these records change stored counts.
	for _, h.prefix = range halves {
		h.take("open.rows", "done later")
		h.bury("closed.rows", "dead later")
	}
}

// awaitCallback waits until the batch of a queue has finished, and returns its only message, the callback.
func (s *server) awaitCallback(queue string) apitypes.Message {
	s.T.Helper()
	var list struct{ Messages []apitypes.Message }
	harness.Eventually(s.T, "the callback in "+queue, func() bool {
		_, body := s.request("GET /api/v1/queues/" + queue + "/messages?state=ready")
		return json.Unmarshal(body, &list) == nil && len(list.Messages) > 0
	})
	if len(list.Messages) != 1 || list.Messages[0].BatchResult == nil {
		s.T.Fatalf("%s has %+v, want one callback", queue, list.Messages)
	}
	return list.Messages[0]
}

// consumeFormat5 checks what fillFormat5 has written.
func consumeFormat5(t *testing.T, s *server, p string) {
	h := half{t, harness.MustDial(t, s.Addr), p}
	defer h.conn.Close()

	type status = apitypes.BatchStatus
	compare := func(queue string, got, want status) {
		t.Helper()
		want.Batch, want.ID, want.OpenedMS = p+queue+":run", got.ID, got.OpenedMS
		if got != want || got.ID == 0 || got.OpenedMS == 0 {
			t.Errorf("got  %+v\nwant %+v, with an ID and a time", got, want)
		}
	}
	unfinished := func(queue string, want status) (batch apitypes.Batch) {
		t.Helper()
		s.decode("GET /api/v1/queues/"+p+queue+"/batches/run", &batch)
		compare(queue, batch.BatchStatus, want)
		h.misses(queue)
		return batch
	}
	finished := func(queue string, want status) apitypes.Message {
		t.Helper()
		callback := s.awaitCallback(p + queue)
		compare(queue, *callback.BatchResult, want)
		h.take(queue, queue)
		return callback
	}

	open, closed, closeReply := "open", "closed", "DELETED"
	if s.batchesAborted {
		open, closed, closeReply = "aborted", "aborted", "CLIENT_ERROR batch aborted: its callback will report a failure"
	}

	batch := unfinished("open", status{State: open, Total: 3, Pending: 1, Done: 2})
	if left := time.Duration(batch.AbortsInMS) * time.Millisecond; !s.batchesAborted && left < 719*time.Hour {
		t.Errorf("the open batch aborts in %v, want 720h", left)
	}
	h.openBatch("open", "/dedup=run-1") // a resend
	h.add("open/callback=run", "another", "NOT_STORED")
	h.join("open", "", "new")
	h.delete("open/callback=run/close", closeReply)
	h.take("open.rows", large("waiting"), "new")
	callback := finished("open", status{State: closed, Total: 4, Done: 4, Succeeded: !s.batchesAborted})
	if callback.Priority != 7 || callback.Trace != "request-2" {
		t.Errorf("the callback has priority %d and trace %q, want 7 and request-2", callback.Priority, callback.Trace)
	}

	unfinished("closed", status{State: closed, Total: 4, Pending: 2, Dead: 2})
	h.conn.Do("incr "+p+"closed.rows/kick 1\r\n", "1") // a dead letter
	h.take("closed.rows", "dead")
	s.mustRequest("POST /api/v1/queues/" + p + `closed.rows/actions {"do":"redrive","state":"delayed"}`)
	for _, body := range []string{"delayed", "second attempt"} {
		h.conn.WantSoon(p+"closed.rows", body)
		h.delete("closed.rows", "DELETED")
	}
	finished("closed", status{State: closed, Total: 4, Done: 3, Dead: 1})
	h.kick("closed.rows")
	h.take("closed.rows", "dead later") // no longer a member

	finished("finished", status{State: "closed", Total: 6, Done: 3, Dead: 2, Removed: 1})

	unfinished("aborted", status{State: "aborted", Total: 1, Pending: 1})
	h.take("aborted.rows", "waiting")
	finished("aborted", status{State: "aborted", Total: 1, Done: 1})

	h.take("deleted.rows", "orphan")

	s.shows("queues/"+p+"rated/settings", `"group_rate":{"value":0.001,`)
	h.take("rated", "a 1")
	h.misses("rated")
	h.set("rated/group=b", "b 1")
	h.take("rated", "b 1")

	for _, queue := range []string{"open", "closed", "finished", "aborted", "deleted"} {
		h.delete(queue+"/callback=run/abort", "NOT_FOUND") // so no further callback can come
		h.misses(queue)
		h.misses(queue + ".rows")
	}
}

// addFormat5 adds the names of batches and group_rate, and of the other features of the release that introduced them.
func (n names) addFormat5(t *testing.T, binary, release string) {
	s := newServer(t, recordedDir(t, release, "stopped")).start(binary)
	h := half{t, harness.MustDial(t, s.Addr), "tree."}
	defer h.conn.Close()

	h.take("rated", "a 1")
	h.conn.Do("ms tree.aborted.rows/setname 8 Pwaiting=database\r\nworker-2\r\n", "HD")
	n.addMetrics(s)

	for _, keys := range []string{
		"log.open/callback=run/info", "log.open.rows log.open.rows/info", "log.finished log.finished/info",
	} {
		for line := range strings.Lines(s.talk("get " + keys)) {
			n.addJSON("get "+keys, []byte(line))
		}
	}

	backup := filepath.Join("testdata", release, "backup.qbak")
	for _, command := range []string{
		"batches", "batches tree.open run", "batches log.open run -close", "batches log.open run -abort",
		"batches log.open run -delete -yes", "put cli finish -callback run", "put cli.rows row -join cli:run",
		"cancel tree.keyed unique -running", "import " + backup + " -queue tree.saved -again 1 -yes",
	} {
		out := mustRun(t, binary, append(strings.Fields(command), "-json", "-admin", s.HTTP)...)
		n.addJSONDocuments(t, "qserver "+strings.Replace(command, backup, "FILE", 1), out)
	}

	for request := range strings.SplitSeq(format5Requests, "\n") {
		n.addResponse("batching", s, request)
	}
}

// format5Requests are sent in this order by addFormat5.
const format5Requests = `GET /api/v1/batches
GET /api/v1/queues/tree.open/batches
GET /api/v1/queues/tree.open/batches/run
GET /api/v1/queues/tree.open.rows/messages?state=ready
GET /api/v1/queues/tree.open.rows/count?state=ready&batch=tree.open:run
GET /api/v1/queues/tree.finished/messages?state=ready
GET /api/v1/queues/tree.rated/groups
POST /api/v1/queues/tree.open.rows/take
POST /api/v1/queues/tree.finished/take
POST /api/v1/queues/tree.open/batches/run/close
POST /api/v1/queues/tree.open/batches/run/abort
DELETE /api/v1/queues/tree.open/batches/run
DELETE /api/v1/queues/log.keyed/keys?key=unique&running=true`
