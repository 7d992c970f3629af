package memcache

import (
	"time"

	"qserver/internal/histogram"
	"qserver/protocol/memcache/wire"
)

// kind is a class of commands that share a latency histogram.
type kind uint8

const (
	kindOther kind = iota
	kindSet
	kindGet
	kindDelete
	kindTouch
	numKinds
)

var kindNames = [numKinds]string{kindOther: "other", kindSet: "set", kindGet: "get", kindDelete: "delete", kindTouch: "touch"}

var kinds = [...]kind{
	wire.VerbSet: kindSet, wire.VerbAdd: kindSet, wire.VerbReplace: kindSet, wire.VerbAppend: kindSet, wire.VerbPrepend: kindSet,
	wire.VerbCas: kindSet, wire.VerbMetaSet: kindSet,
	wire.VerbGet: kindGet, wire.VerbGets: kindGet, wire.VerbGat: kindGet, wire.VerbGats: kindGet, wire.VerbMetaGet: kindGet,
	wire.VerbDelete: kindDelete, wire.VerbMetaDelete: kindDelete,
	wire.VerbTouch: kindTouch,
	wire.VerbHTTP:  kindOther, // the last verb
}

// batch counts the commands that a connection has run since it last sent replies. Their replies are sent together, so
// they share one latency, and the clock is read only twice. Only the connection's owner uses it.
type batch struct {
	busy  bool
	began time.Duration // since the server's start
	ran   [numKinds]uint32
}

// beginBatch starts timing a batch, unless one is already running.
func (c *conn) beginBatch() {
	if !c.batch.busy {
		c.batch.busy = true
		c.batch.began = time.Since(c.srv.started)
	}
}

// countCommand adds the finished command to the batch. If the command has waited for its body or for a message, that
// wait ended the previous batch, so its timing starts only now.
func (c *conn) countCommand() {
	c.beginBatch()

	commandKind := kinds[c.cmd.Verb]
	c.batch.ran[commandKind]++
}

// endBatch records the latency of the commands whose replies are about to be sent.
func (c *conn) endBatch() {
	if !c.batch.busy {
		return
	}

	latency := time.Since(c.srv.started) - c.batch.began
	for commandKind, count := range c.batch.ran {
		if count > 0 {
			c.srv.times[commandKind].Add(latency, uint64(count))
		}
	}

	c.batch = batch{}
}

// commandTimes returns the latency histograms, keyed by kindNames.
func (s *Server) commandTimes() map[string]histogram.Counts[uint64] {
	times := make(map[string]histogram.Counts[uint64], numKinds)
	for commandKind, name := range kindNames {
		times[name] = s.times[commandKind].Counts()
	}
	return times
}
