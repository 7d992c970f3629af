package client

import "strconv"

// SortedSet uses a Redis sorted set as a priority queue. A message is removed when it is taken, without an ack.
type SortedSet struct{ *redis }

// SortedSet returns a view of the connection that uses sorted sets. It panics unless the server is Redis or Valkey.
func (c Conn) SortedSet() SortedSet { return SortedSet{redis: c.Protocol.(*redis)} }

// AppendAdd buffers a ZADD. ReadStored reads its reply.
func (c SortedSet) AppendAdd(key []byte, score int64, body []byte) {
	c.text("*4\r\n$4\r\nZADD\r\n")
	c.appendArgument(key)
	c.bulkNumber(score)
	c.appendArgument(body)
}

// Pop removes up to limit members with the lowest scores, and passes each to receive. It returns their number.
func (c SortedSet) Pop(key []byte, limit int64, receive func(body []byte) error) (int64, error) {
	c.text("*3\r\n$7\r\nZPOPMIN\r\n")
	c.appendArgument(key)
	c.bulkNumber(limit)
	if err := c.Flush(); err != nil {
		return 0, err
	}

	items, err := c.readNumberReply("ZPOPMIN", '*')
	if err != nil {
		return 0, err
	}

	for i := range items { // members alternate with scores
		body, err := c.readBulk("ZPOPMIN")
		if err != nil {
			return 0, err
		}

		if isScore := i%2 == 1; isScore {
			continue
		}
		if err := receive(body); err != nil {
			return 0, err
		}
	}

	return items / 2, nil
}

// bulkNumber buffers a decimal number as one argument of a command.
func (c SortedSet) bulkNumber(number int64) {
	var digits [20]byte // fits any int64
	c.appendArgument(strconv.AppendInt(digits[:0], number, 10))
}
