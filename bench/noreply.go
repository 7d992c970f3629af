package main

import (
	"context"
	"flag"
	"fmt"
	"time"
)

var noreply = scenario{
	name:    "noreply",
	title:   "a stream of noreply sets on one connection, 500,000 unless -n says otherwise",
	servers: "qserver/never,memcached,memcached/each",
	seconds: 1,
	turns:   3,
	about: `One connection sends -n noreply sets, then a version command; the time runs until that is answered. Then all messages
are taken, pipelined, which is timed, too. memcached overwrites one key; memcached/each has a key for each message.`,
	prepare: func(fs *flag.FlagSet) func(context.Context, *env) error {
		var n, bytes int
		positiveVar(fs, &n, "n", 500_000, "messages")
		parsedVar(fs, &bytes, "size", "200", "bytes of a body", bodySize)
		return func(ctx context.Context, e *env) error {
			all, err := e.targets(func(t target) bool { return t.can("noreply") })
			if err != nil {
				return err
			}
			sets, takes := make([][]rate, len(all)), make([][]rate, len(all))
			perSecond := func(began time.Time) rate { return rate(float64(n) / time.Since(began).Seconds()) }
			err = e.withLoads(ctx, all, 1, loadOptions{queue: "bench", msg: newMessage(bytes)}, func(loads []*load) error {
				return inRounds(e.turns, loads, func(i int, l *load) error {
					s := l.sessions[0]
					began := time.Now()
					if err := s.setNoreply(int64(n)); err != nil {
						return err
					}
					sets[i] = append(sets[i], perSecond(began))
					if l.overwrites {
						if err := s.fill(int64(n)); err != nil {
							return err
						}
					}
					if err := l.checkCount(ctx, int64(n)); err != nil {
						return err
					}
					began = time.Now()
					err := s.drain()
					takes[i] = append(takes[i], perSecond(began))
					return err
				})
			})
			if err != nil {
				return err
			}
			table := e.newComparison(all, fmt.Sprintf("%s messages on one connection", count(n)))
			table.add("noreply set", bytes, 1, sets)
			table.add("get+delete, pipelined", bytes, 1, takes)
			table.summary(e)
			return nil
		}
	},
}
