package jobcommand

import (
	"bytes"
	"context"
	"io"
	"time"
)

// Output is the worker's standard error, which all commands share. A slow reader slows them down and misses nothing,
// but cannot hold up a job that has timed out or a worker that is stopping. It is safe for concurrent use.
type Output struct {
	writer   io.Writer
	stopping <-chan struct{}
	writing  chan struct{} // a semaphore, so that a blocked writer holds only one goroutine
}

// NewOutput returns an Output for a worker that closes stopping when it begins to stop.
func NewOutput(writer io.Writer, stopping <-chan struct{}) *Output {
	return &Output{writer: writer, stopping: stopping, writing: make(chan struct{}, 1)}
}

// busy reports whether a write is in progress.
func (o *Output) busy() bool { return len(o.writing) > 0 }

// write waits until text has been written. Once the job's context has ended or the worker is stopping, it gives up
// after outputWait and returns false. The text may then be lost.
func (o *Output) write(jobCtx context.Context, text []byte) bool {
	abandoned := make(chan struct{})
	defer close(abandoned)
	written := o.startWrite(bytes.Clone(text), abandoned) // a copy, because the write may outlast this call

	select {
	case <-written:
		return true
	case <-jobCtx.Done():
	case <-o.stopping:
	}

	select {
	case <-written:
		return true
	case <-time.After(outputWait):
		return false
	}
}

// startWrite writes text in the background, and returns a channel that is closed once it has been written. Closing
// abandoned cancels a write that is still waiting for an earlier one.
func (o *Output) startWrite(text []byte, abandoned <-chan struct{}) <-chan struct{} {
	written := make(chan struct{})
	go func() {
		select {
		case o.writing <- struct{}{}:
			o.writer.Write(text) // a log on a full disk must not fail the job
			<-o.writing
			close(written)
		case <-abandoned:
		}
	}()
	return written
}
