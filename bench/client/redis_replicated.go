package client

import "fmt"

// replicatedRedis ends each batch of enqueues with WAITAOF, which waits for the fsyncs of the primary and of replicas.
//
// WAITAOF asks the replicas for their offsets only once. A replica that reads this request together with the write reports its offset
// from before the fsync, and reports again only up to a second later. A WAIT in between delays the request until the write has arrived.
type replicatedRedis struct {
	*redis
	replicas int64
	unread   int // enqueues of the current batch whose replies are outstanding
}

// WithReplicas makes the enqueues of a connection to Redis or Valkey wait until 1 to 9 replicas have fsynced them too.
// A batch with enqueues must contain nothing else.
func WithReplicas(conn Conn, replicas int) Conn {
	primary := conn.Protocol.(*redis)
	return Conn{Protocol: &replicatedRedis{redis: primary, replicas: int64(replicas)}}
}

// AppendSet buffers an enqueue and counts it, so that Flush knows that the batch must wait for the replicas.
func (c *replicatedRedis) AppendSet(key []byte, flags uint32, body []byte) {
	c.redis.AppendSet(key, flags, body)
	c.unread++
}

// Flush sends the buffered requests. After enqueues, it adds commands that wait for the replicas and for the fsyncs.
func (c *replicatedRedis) Flush() error {
	if c.unread > 0 {
		// These are "WAIT replicas 60000" and "WAITAOF 1 replicas 60000". The timeouts are in milliseconds.
		c.text("*3\r\n$4\r\nWAIT\r\n$1\r\n").number(c.replicas).text("\r\n$5\r\n60000\r\n")
		c.text("*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n").number(c.replicas).text("\r\n$5\r\n60000\r\n")
	}
	return c.redis.Flush()
}

// ReadStored reads the reply to one enqueue. After the last enqueue of a pipeline, it also reads the replies to the
// WAIT and WAITAOF that Flush has added, and fails unless the primary and c.replicas replicas have fsynced the
// messages.
func (c *replicatedRedis) ReadStored() error {
	c.unread--
	if err := c.redis.ReadStored(); err != nil {
		return err
	}
	if c.unread > 0 {
		return nil // WAIT and WAITAOF follow only the last enqueue of a pipeline.
	}

	if _, err := c.readNumberReply("WAIT", ':'); err != nil {
		return err
	}
	return c.readFsyncCounts()
}

// readFsyncCounts reads and checks the reply to WAITAOF: the number of fsyncs on the primary, and then on replicas.
func (c *replicatedRedis) readFsyncCounts() error {
	if _, err := c.readNumberReply("WAITAOF", '*'); err != nil {
		return err
	}

	for _, want := range []int64{1, c.replicas} {
		got, err := c.readNumberReply("WAITAOF", ':')
		if err != nil {
			return err
		}
		if got < want {
			return fmt.Errorf("WAITAOF: only %d of %d fsyncs within a minute", got, want)
		}
	}
	return nil
}
