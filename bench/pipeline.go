package main

import (
	"context"
	"flag"
	"fmt"
	"time"
)

var pipeline = scenario{
	name:    "pipeline",
	title:   "fill and drain a backlog of 1,000,000 messages in pipelined batches",
	servers: "qserver/enqueue,redis/always",
	seconds: 1,
	turns:   5,
	about: `-connections clients enqueue -n messages in one queue. Each sends -batch sets and then reads their responses. They
drain the queue the same way: a batch of gets, then a batch of deletes.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var n, connections, batch, bytes int
		positiveVar(fs, &n, "n", 1_000_000, "messages")
		positiveVar(fs, &connections, "connections", 4, "clients")
		positiveVar(fs, &batch, "batch", 100, "commands per round trip")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", bodySize)
		fill := func(s *session) error {
			for left := s.share(int64(n)); left > 0; left -= int64(batch) {
				if err := s.setMany(min(left, int64(batch))); err != nil {
					return err
				}
			}
			return nil
		}
		drain := func(s *session) error { return s.drainFrom(s.key, int64(batch)) }
		return func(ctx context.Context, e *env) error {
			all, err := e.targets(func(t target) bool { return t.protocol != "memcached" && t.can("take") })
			if err != nil {
				return err
			}
			fills, drains := make([][]rate, len(all)), make([][]rate, len(all))
			measure := func(l *load, do func(*session) error, rates *[]rate, left int) error {
				began := time.Now()
				if err := l.eachSession(do); err != nil {
					return err
				}
				*rates = append(*rates, rate(float64(n)/time.Since(began).Seconds()))
				return l.checkCount(ctx, int64(left))
			}
			o := loadOptions{layout: oneQueue, queue: "bench", msg: newMessage(bytes)}
			err = e.withLoads(ctx, all, connections, o, func(loads []*load) error {
				return inRounds(e.turns, loads, func(i int, l *load) error {
					if err := measure(l, fill, &fills[i], n); err != nil {
						return err
					}
					return measure(l, drain, &drains[i], 0)
				})
			})
			if err != nil {
				return err
			}
			table := e.newComparison(all, fmt.Sprintf("%s messages in batches of %d", count(n), batch))
			table.add("fill", bytes, connections, fills)
			table.add("drain", bytes, connections, drains)
			table.summary(e)
			return nil
		}
	},
}
