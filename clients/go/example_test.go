package qserver_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	qserver "qserver/clients/go"
)

func ExampleWorker() {
	ctx, stop := qserver.NotifyContext(context.Background())
	defer stop()
	client, err := qserver.NewClient("") // reads QSERVER_URL
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Enqueue(ctx, qserver.Message{Queue: "mail", Body: []byte("ann@example.com")}); err != nil {
		log.Fatal(err)
	}

	worker := qserver.Worker{
		Client: client,
		Queues: []string{"mail", "newsletter"},
		Handler: func(ctx context.Context, job *qserver.Job) error {
			defer stop() // this example ends after one job
			fmt.Printf("%s to %s, attempt %d\n", job.Queue, job.Body, job.Attempt)
			return nil
		},
	}
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: mail to ann@example.com, attempt 1
}

func ExampleClient_EnqueueMany() {
	client, err := qserver.NewClient("")
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	_, err = client.EnqueueMany(context.Background(), []qserver.Message{
		{Queue: "reports", Body: []byte("daily"), Delay: time.Hour},
		{Queue: "reports", Body: []byte("weekly"), Trace: "週報"}, // a trace must be ASCII
		{Queue: "reports", Body: []byte("urgent"), Priority: new(uint32(1))},
	})
	if bulk, ok := errors.AsType[*qserver.BulkError](err); ok {
		for i, err := range bulk.Errors {
			fmt.Println(i, "stored:", err == nil)
		}
	}
	// Output:
	// 0 stored: true
	// 1 stored: false
	// 2 stored: true
}

func ExampleClient_Reserve() {
	ctx := context.Background()
	client, err := qserver.NewClient("")
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Enqueue(ctx, qserver.Message{Queue: "low", Body: []byte("page 1")}); err != nil {
		log.Fatal(err)
	}

	job, err := client.Reserve(ctx, []string{"high", "low"}, 10*time.Second, 5*time.Minute)
	if job == nil {
		log.Fatal("no job: ", err)
	}
	fmt.Printf("%s from %s\n", job.Body, job.Queue)
	if err := client.Ack(ctx, job); err != nil {
		log.Fatal(err)
	}
	// Output: page 1 from low
}
