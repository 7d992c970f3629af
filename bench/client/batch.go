package client

import "encoding/json"

// BatchResult is how a batch of jobs has ended.
type BatchResult struct {
	State                               string
	Total, Pending, Done, Dead, Removed int
	Succeeded                           bool
}

// Callback is the message that qserver enqueues when a batch ends.
type Callback struct {
	ID     uint64      // of the message
	Result BatchResult `json:"batch_result"`
}

// DescribeCallback returns the details of the message that the connection has reserved last in a queue.
func (c Conn) DescribeCallback(queue string) (callback Callback, err error) {
	details, _, err := c.Get([]byte(queue+"/info"), 0 /* wait */)
	if err == nil {
		err = json.Unmarshal(details, &callback)
	}
	return callback, err
}
