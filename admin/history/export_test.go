package history

// New returns a Recorder with a file of the test's.
var New = newRecorder

// Sample is what Run does every 10 seconds.
var Sample = (*Recorder).sample

const QueuesMost = maxQueues

// Places is where the file has what it consists of: names, marks and slots.
var Places = []int64{namesAt, marksAt, slotsAt}

// Frame returns the frame with this payload.
func Frame(payload []byte) []byte {
	return finishFrame(append(make([]byte, frameHeaderSize), payload...))
}

const FailuresAt = failuresAt
