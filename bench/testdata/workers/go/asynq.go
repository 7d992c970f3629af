package main

import (
	"context"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

type asynqLibrary struct{ redis asynq.RedisClientOpt }

func openAsynq(address string) library { return asynqLibrary{asynq.RedisClientOpt{Addr: address}} }

func (asynqLibrary) name() string {
	info, _ := debug.ReadBuildInfo()
	at := slices.IndexFunc(info.Deps, func(m *debug.Module) bool { return m.Path == "github.com/hibiken/asynq" })
	return "asynq " + info.Deps[at].Version
}

func (l asynqLibrary) enqueue(bodies []string) {
	const producers = 16
	client := asynq.NewClient(l.redis)
	var wg sync.WaitGroup
	for share := range slices.Chunk(bodies, len(bodies)/producers+1) {
		wg.Go(func() {
			for _, body := range share {
				_, err := client.Enqueue(asynq.NewTask("job", []byte(body)), asynq.Queue(queue))
				check(err)
			}
		})
	}
	wg.Wait()
}

func (l asynqLibrary) work(ctx context.Context, concurrency int, handle func([]byte)) {
	server := asynq.NewServer(l.redis, asynq.Config{
		Concurrency:       concurrency,
		Queues:            map[string]int{queue: 1},
		TaskCheckInterval: 20 * time.Millisecond, // Shutdown waits for this pause once the queue is empty.
	})
	check(server.Start(asynq.HandlerFunc(func(_ context.Context, job *asynq.Task) error {
		handle(job.Payload())
		return nil
	})))

	<-ctx.Done()
	server.Shutdown()
}

func (l asynqLibrary) count() int {
	info, err := asynq.NewInspector(l.redis).GetQueueInfo(queue)
	check(err)
	return info.Size
}
