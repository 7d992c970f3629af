package main

import (
	"context"

	qserver "qserver/clients/go"
)

type qserverLibrary struct{ client *qserver.Client }

func openQserver(address string) library {
	client, err := qserver.NewClient("qserver://" + address)
	check(err)
	return qserverLibrary{client}
}

func (qserverLibrary) name() string { return "qserver" }

func (l qserverLibrary) enqueue(bodies []string) {
	var messages []qserver.Message
	for _, body := range bodies {
		messages = append(messages, qserver.Message{Queue: queue, Body: []byte(body)})
	}
	_, err := l.client.EnqueueMany(context.Background(), messages)
	check(err)
}

func (l qserverLibrary) work(ctx context.Context, concurrency int, handle func([]byte)) {
	worker := qserver.Worker{
		Client:      l.client,
		Queues:      []string{queue},
		Concurrency: concurrency,
		Handler: func(_ context.Context, job *qserver.Job) error {
			handle(job.Body)
			return nil
		},
	}
	check(worker.Run(ctx))
}

func (l qserverLibrary) count() int {
	c, err := l.client.Counts(context.Background(), queue)
	check(err)
	return int(c.Ready + c.Reserved + c.Delayed + c.Dead)
}
