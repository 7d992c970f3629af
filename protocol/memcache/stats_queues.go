package memcache

import (
	"strconv"
	"time"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// eachQueue calls visit for every queue whose statistics the user may see. It fetches the queues in pages, and sends
// long output between pages. It returns false if the connection is closing.
func (c *conn) eachQueue(visit func(q *storage.QueueStats)) bool {
	const pageSize = 100
	after := "" // the name of the last queue on the previous page
	for {
		queues := c.srv.Store.Queues(after, pageSize)
		for i := range queues {
			if c.maySeeStats(&queues[i]) {
				visit(&queues[i])
			}
		}

		if len(queues) < pageSize {
			return true
		}

		after = queues[len(queues)-1].Name
		if !c.flushIfFull() {
			return false
		}
	}
}

// The variants of a queue's statistics; see emitQueueStats.
const (
	kestrelStyle   = true
	memcachedStyle = false
)

// queueStats replies with the statistics of all visible queues, in Kestrel's variant if kestrel is true. It returns
// false if the connection is closing.
func (c *conn) queueStats(kestrel bool) bool {
	return c.eachQueue(func(q *storage.QueueStats) { c.statQueue(q, kestrel) })
}

// statQueue appends one queue's statistics to the reply, as in `STAT queue_jobs_items 3`.
func (c *conn) statQueue(q *storage.QueueStats, kestrel bool) {
	prefix := "queue_" + q.Name + "_"
	emitQueueStats(q, kestrel, func(name string, value int64) {
		c.statInt(prefix+name, value)
	})
}

// statQueueName lists a queue as MemcacheQ 0.1 does. The value is empty, because Zend's adapter would take any other
// for part of the name. The space before it must stay, because python-memcached expects three fields.
func (c *conn) statQueueName(q *storage.QueueStats) { c.stat(q.Name, "") }

// namedQueueStats handles `stats queues [NAME...]`. It replies with the statistics of the named queues that exist, or
// of all queues if names is empty. If it returns false, it has replied with an error or the connection is closing.
func (c *conn) namedQueueStats(names []byte) bool {
	queues, err := c.parseStatsQueues(names)
	if err != nil {
		c.rejectCommand(err)
		return false
	}
	if len(queues) == 0 {
		return c.queueStats(memcachedStyle)
	}

	for _, name := range queues {
		if q, ok := c.srv.Store.Queue(name); ok {
			c.statQueue(&q, memcachedStyle)
		}
		if !c.flushIfFull() {
			return false
		}
	}

	return true
}

// parseStatsQueues splits names into queue names, and checks that the user may count each queue's messages.
func (c *conn) parseStatsQueues(names []byte) ([][]byte, error) {
	var queues [][]byte
	for word, rest := wire.CutWord(names); len(word) > 0; word, rest = wire.CutWord(rest) {
		if err := c.cmd.Key.Parse(word, noOptions, c.srv.NoKeyOptions); err != nil {
			return nil, err
		}
		if err := c.checkPermission(access.Count); err != nil {
			return nil, err
		}

		queues = append(queues, c.cmd.Key.Name)
	}

	return queues, nil
}

// dumpStats handles Kestrel's DUMP_STATS, which prints one block per queue:
//
//	queue 'jobs' {
//	  items=3
//	  ...
//	}
func (c *conn) dumpStats() {
	if !c.commit() {
		return
	}

	completed := c.eachQueue(func(q *storage.QueueStats) {
		buf := c.out.begin()
		buf = append(buf, "queue '"...)
		buf = append(buf, q.Name...)
		buf = append(buf, "' {\r\n"...)

		emitQueueStats(q, kestrelStyle, func(name string, value int64) {
			buf = append(buf, "  "...)
			buf = append(buf, name...)
			buf = append(buf, '=')
			buf = strconv.AppendInt(buf, value, 10)
			buf = append(buf, '\r', '\n')
		})

		buf = append(buf, "}\r\n"...)
		c.out.finish(buf)
	})

	if completed {
		c.out.text(wire.End)
	}
}

// emitQueueStats emits a queue's statistics, using the names of the queue server Kestrel where they exist. If kestrel
// is true, age is in milliseconds, as Kestrel's clients and monitors expect. Otherwise it is in seconds, as in
// memcached.
func emitQueueStats(q *storage.QueueStats, kestrel bool, emit func(name string, value int64)) {
	emit("items", q.Items)
	emit("ready", q.Ready)
	emit("reserved", q.Reserved)
	emit("delayed", q.Delayed)
	emit("dead", q.Dead)
	emit("bytes", q.Bytes)

	if kestrel {
		emit("age", int64(q.Age/time.Millisecond))
		emit("discarded", 0) // a full queue refuses new messages and never discards old ones
	} else {
		emit("age", int64(q.Age/time.Second))

		var paused int64
		if q.Pause.Enqueue || q.Pause.Reserve {
			paused = 1
		}
		emit("paused", paused)
	}

	emit("age_msec", int64(q.Age/time.Millisecond))
	emit("waiters", q.Waiters)
	emit("total_items", q.TotalItems)
	emit("total_acked", q.TotalAcked)
	emit("total_purged", q.TotalPurged)
	emit("expired_items", q.TotalExpired)
	emit("canceled_transactions", q.Returned)
	emit("open_transactions", q.Reserved)
	emit("get_misses", q.GetMisses)

	if !kestrel {
		emit("total_failed_attempts", q.FailedAttempts)
		emit("total_handled_failures", q.TotalHandled)
	}
}
