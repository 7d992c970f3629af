package maintenance

import (
	"io"
	"slices"
	"strings"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/storage/queue"
)

func TestPutKeepsBuriedAndCanceledJobsFromRunning(t *testing.T) {
	s := servertest.Start(t, "-sync", "never")
	conn := harness.MustDial(t, s.Addr())
	for _, body := range []string{"shared, canceled", "shared, waiting "} { // IDs 1 and 2
		conn.Do("set mail 0 0 16\r\n"+body+"\r\n", "STORED")
	}

	path := divergedFile(t, func(write func(queue.Op, string) uint64) {
		enqueue := func(id, batch uint64, body string) {
			fields := &queue.Fields{Key: body, Batch: batch}
			write(queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: id, Pri: 1024, Batch: batch, More: fields}, body)
		}
		enqueue(3, 0, "buried")
		enqueue(4, 0, "canceled")
		enqueue(5, 7, "member")
		enqueue(6, 0, "waiting")

		write(queue.Op{Kind: queue.KindBury, Queue: 1, ID: 3, Count: 3, More: &queue.Fields{Error: []byte("no route")}}, "")
		write(queue.Op{Kind: queue.KindRemove, Reason: queue.Deleted, Queue: 1, ID: 1}, "")
		write(queue.Op{Kind: queue.KindRemove, Reason: queue.Deleted, Queue: 1, ID: 4}, "")
		write(queue.Op{Kind: queue.KindAdmin, Name: []byte("canceled-batch/7"), Value: []byte("all")}, "")
	})

	err := runUlog(t.Context(), []string{path, "-put", s.Addr()}, nil, io.Discard, io.Discard)
	if cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(err.Error(), "add -admin") {
		t.Fatalf("without the HTTP port: got %v, want a refusal", err)
	}

	var out strings.Builder
	err = runUlog(t.Context(), []string{path, "-put", s.Addr(), "-admin", s.AdminAddr()}, nil, &out, io.Discard)
	const want = "2 messages enqueued\n1 of them stored as dead letters\n1 deleted: canceled on the former master\n"
	if err != nil || out.String() != want {
		t.Errorf("got %q, %v, want %q", &out, err, want)
	}

	var delivered []string
	for body, ok := conn.Take("mail"); ok; body, ok = conn.Take("mail") {
		delivered = append(delivered, strings.TrimSpace(body))
		conn.Do("delete mail\r\n", "DELETED")
	}
	if want := []string{"shared, waiting", "waiting"}; !slices.Equal(delivered, want) {
		t.Errorf("got the jobs %q, want %q", delivered, want)
	}

	server := harness.Process{HTTP: s.AdminAddr()}
	dead := server.API(t, "GET queues/mail/messages?state=dead", nil)["messages"].([]any)
	if len(dead) != 1 {
		t.Fatalf("got the dead letters %v, want one", dead)
	}
	if got := dead[0].(map[string]any); got["error"] != "no route" || got["key"] != "buried" || got["deliveries"] != 3.0 {
		t.Errorf("got %v, want its error, key and deliveries", got)
	}
}
