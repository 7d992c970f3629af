// The conformance suite's programs for Go. The arguments are those of qserver-worker, with "work" or "produce" as the handler.
// With the single argument "handle", it is the command of qserver work.
package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	qserver "qserver/clients/go"
)

func main() {
	var w qserver.Worker
	url := flag.String("url", "", "")
	flag.IntVar(&w.Concurrency, "concurrency", 0, "")
	flag.StringVar(&w.Name, "name", "", "")
	durations := map[string]*time.Duration{"lease": &w.Lease, "timeout": &w.Timeout, "backoff": &w.Backoff, "shutdown-timeout": &w.ShutdownTimeout}
	for name, d := range durations {
		flag.Func(name, "", func(s string) (err error) {
			*d, err = time.ParseDuration(s + "s")
			return err
		})
	}
	flag.Parse()

	switch flag.Arg(0) {
	case "handle":
		handleStdin()
	case "produce":
		produce(newClient(*url))
	default: // "work"
		w.Client = newClient(*url)
		w.Queues = flag.Args()[1:]
		w.Handler = handle
		workUntilSignal(&w)
	}
}

func newClient(url string) *qserver.Client {
	client, err := qserver.NewClient(url)
	check(err)
	return client
}

// handleStdin handles one job, whose body is the standard input.
func handleStdin() {
	body, err := io.ReadAll(os.Stdin)
	check(err)
	err = handle(context.Background(), &qserver.Job{Body: body, Batch: os.Getenv("QSERVER_JOB_BATCH")})
	switch {
	case errors.Is(err, qserver.ErrPermanent):
		log.Print(err)
		os.Exit(65)
	case strings.HasPrefix(string(body), "later ") && !errors.Is(err, qserver.ErrInvalid):
		os.Exit(75)
	}
	check(err)
}

func workUntilSignal(w *qserver.Worker) {
	ctx, stop := qserver.NotifyContext(context.Background())
	defer stop()
	check(w.Run(ctx))
}

func handle(ctx context.Context, job *qserver.Job) error {
	file, err := os.OpenFile(os.Getenv("TEST_LOG"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	check(err)
	defer file.Close()
	hash := sha256.Sum256(job.Body)
	details, err := json.Marshal(map[string]any{"queue": job.Queue, "id": job.ID, "attempt": job.Attempt, "trace": job.Trace, "error": job.PreviousError,
		"group": job.Group, "key": job.Key, "last_attempt": job.LastAttempt, "enqueued_ms": job.EnqueuedAt.UnixMilli()})
	check(err)
	fmt.Fprintf(file, "start %x %s\n", hash, details)
	switch action, rest, _ := strings.Cut(string(job.Body), " "); {
	case action == "wait":
		for _, err := os.Stat(rest); err != nil; _, err = os.Stat(rest) {
			if time.Sleep(50 * time.Millisecond); ctx.Err() != nil && job.Batch == "" { // a member ignores a cancellation
				return ctx.Err()
			}
		}
	case action == "stop":
		<-ctx.Done()
		fmt.Fprintf(file, "signaled %x\n", hash)
		switch rest {
		case "raise":
			return ctx.Err()
		case "ignore":
			time.Sleep(time.Hour)
		}
	case action == "signal":
		number, err := strconv.Atoi(rest)
		check(err)
		fmt.Fprintln(file, action, rest, os.Getpid())
		check(syscall.Kill(os.Getpid(), syscall.Signal(number)))
	case action == "fail":
		return errors.New(rest)
	case action == "never":
		return fmt.Errorf("%w: %s", qserver.ErrPermanent, rest)
	case action == "later":
		delay, err := time.ParseDuration(rest + "s")
		check(err)
		return fmt.Errorf("busy: %w", qserver.RetryLater(delay))
	case action == "cancel":
		return errors.Join(newClient(rest).CancelBatch(ctx, job.Batch), errors.New("gave up"))
	case strings.HasPrefix(action, "exit"):
		runtime.Goexit()
	}
	_, err = fmt.Fprintf(file, "end %x\n", hash)
	return err
}

func produce(client *qserver.Client) {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		err := in.Decode(&r)
		if errors.Is(err, io.EOF) {
			return
		}
		check(err)
		ids, err := r.enqueue(client)
		if err != nil {
			check(out.Encode(map[string]any{"error": err.Error()}))
			continue
		}
		check(out.Encode(map[string]any{"ids": ids}))
	}
}

type request struct {
	Queue   string
	Bodies  [][]byte
	Bulk    bool
	Options struct {
		qserver.Message     // with durations in seconds
		Limit           any `json:"group_limit"`
		At              int64
		Unique, Cancel  bool
		CancelBatch     bool `json:"cancel_batch"`
		BatchInfo       bool `json:"batch_info"`
	}
}

func (r request) enqueue(client *qserver.Client) (any, error) {
	ctx, m := context.Background(), r.Options.Message
	switch {
	case r.Options.Cancel:
		found, err := client.Cancel(ctx, r.Queue, m.Key)
		return []any{found}, err
	case r.Options.CancelBatch:
		return nil, client.CancelBatch(ctx, m.Batch)
	case r.Options.BatchInfo:
		status, err := client.BatchInfo(ctx, m.Batch)
		check(err)
		return []any{status.State, status.Canceled}, nil
	}
	m.Queue, m.Delay, m.TTL = r.Queue, m.Delay*time.Second, m.TTL*time.Second
	if r.Options.At != 0 {
		m.At = time.Unix(r.Options.At, 0)
	}
	m.GroupLimit = map[any]qserver.GroupLimit{"ordered": qserver.Ordered, "none": qserver.Unlimited}[r.Options.Limit]
	if n, ok := r.Options.Limit.(float64); ok {
		m.GroupLimit = qserver.GroupLimit(n)
	}
	var messages []qserver.Message
	for _, m.Body = range r.Bodies {
		messages = append(messages, m)
	}
	switch {
	case r.Options.Unique && r.Bulk:
		return client.AddMany(ctx, messages)
	case r.Options.Unique:
		stored, err := client.Add(ctx, m)
		return []bool{stored}, err
	case r.Bulk:
		ids, err := client.EnqueueMany(ctx, messages)
		return nullable(ids...), err
	}
	id, err := client.Enqueue(ctx, m)
	return nullable(id), err
}

func nullable(ids ...uint64) []any {
	results := make([]any, len(ids))
	for i, id := range ids {
		if id != 0 {
			results[i] = id
		}
	}
	return results
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
