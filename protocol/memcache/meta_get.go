package memcache

import (
	"bytes"
	"errors"
	"time"

	"qserver/access"
	"qserver/protocol/memcache/wire"
	"qserver/storage"
)

// metaGet handles mg, the meta get. Depending on its flags, it sets the lease of a reserved message, peeks at the head
// of the queue, or reserves a message.
func (c *conn) metaGet(meta *wire.Meta) {
	err := meta.Parse(wire.VerbMetaGet, c.cmd.Args)
	if err != nil || !meta.Has(flagQuiet) {
		c.protoState.getPipeline.reset() // only a valid, quiet get continues a pipelined multi-get
	}

	switch {
	case err != nil:
		c.rejectCommand(err)
	case meta.Has(flagTime) && !meta.Has(flagValue):
		c.metaTouch(meta)
	case meta.Has(flagTime) && meta.Has(flagPeek):
		c.rejectCommand(wire.ErrFlag) // a peek takes no lease
	case !meta.Has(flagValue) || meta.Has(flagPeek):
		c.metaPeek(meta)
	default:
		c.metaReserve(meta)
	}
}

// metaTouch handles a meta get that has a time but asks for no value, such as `mg jobs T60`. It sets the lease of a
// message that is already reserved.
func (c *conn) metaTouch(meta *wire.Meta) {
	lease, err := c.parseMetaTouch(meta)
	if err != nil {
		c.rejectCommand(err)
		return
	}

	c.counts[cmdTouch]++
	err = c.renew(lease)
	if errors.Is(err, storage.ErrNotFound) {
		c.counts[touchMisses]++
		c.replyTouchMiss(meta)
		return
	}
	if err != nil {
		c.replyStoreError(err)
		return
	}

	c.counts[touchHits]++
	c.replyMeta("HD", &wire.Item{Lease: lease}) // success, which even a quiet mg reports
}

// replyTouchMiss replies to a touch that found no reservation. It echoes the hint Pcanceled if the job was canceled.
func (c *conn) replyTouchMiss(meta *wire.Meta) {
	_, asked := c.listedHint("canceled")
	if !asked || meta.Has(flagQuiet) || !c.session.WasCanceled(c.cmd.Key.Receipt) {
		c.replyMetaMiss(meta)
		return
	}

	buf := meta.AppendReply(c.out.begin(), "EN", nil)
	buf = bytes.TrimSuffix(buf, []byte("\r\n"))
	c.out.finish(append(buf, " Pcanceled\r\n"...))
}

// parseMetaTouch parses the key of a touch into c.cmd.Key, checks the flags and the permission, and returns the lease.
func (c *conn) parseMetaTouch(meta *wire.Meta) (time.Duration, error) {
	// The message is not loaded, so refuse the flags that ask for its properties or for a peek.
	const propertyFlags = "cfhls" // receipt, client flags, redelivered, age and size
	if meta.HasAny(propertyFlags) || meta.Has(flagPeek) {
		return 0, wire.ErrFlag
	}

	if err := c.parseMetaKey(wire.TouchOptions); err != nil {
		return 0, err
	}

	lease, ok := c.leaseTime(meta.Exptime)
	if !ok {
		return 0, wire.ErrExptime
	}

	return lease, c.checkPermission(access.Take)
}

// replyMetaMiss replies EN to a get that found nothing, unless the get is quiet.
func (c *conn) replyMetaMiss(meta *wire.Meta) {
	if !meta.Has(flagQuiet) {
		c.replyMetaCode("EN")
	}
}

// metaPeek replies with the message at the head of the queue, without reserving it. With the option close or abort, it
// ends a reservation instead and replies with a miss.
func (c *conn) metaPeek(meta *wire.Meta) {
	if err := c.parseMetaKey(wire.LookOptions); err != nil {
		c.rejectCommand(err)
		return
	}

	if c.cmd.Key.Options&(wire.OptClose|wire.OptAbort) != 0 {
		c.metaEndReservation(meta)
		return
	}

	if err := c.checkPermission(access.See); err != nil {
		c.rejectCommand(err)
		return
	}

	c.counts[cmdGet]++
	msg, found, err := c.session.Peek(c.cmd.Key.Name)
	c.replyMetaResult(meta, msg, found, err)
}

// metaEndReservation applies the option close or abort of c.cmd.Key, and replies with a miss.
func (c *conn) metaEndReservation(meta *wire.Meta) {
	if err := c.checkPermission(access.Take); err != nil {
		c.rejectCommand(err)
		return
	}

	c.counts[cmdGet]++
	if c.endEarlierReservations(&getState{}, &c.cmd.Key) {
		c.counts[getMisses]++
		c.replyMetaMiss(meta)
	}
}

// replyMetaResult counts the result of a get, and replies with the error, the message or a miss.
func (c *conn) replyMetaResult(meta *wire.Meta, msg storage.Delivery, found bool, err error) {
	switch {
	case err != nil:
		c.replyStoreError(err)
	case found:
		c.counts[getHits]++
		if meta.Has(flagQuiet) {
			c.protoState.getPipeline.cancelWait() // a pipeline of quiet gets waits only if all of them miss
		}
		c.replyMetaValue(meta, &msg)
	default:
		c.counts[getMisses]++
		c.replyMetaMiss(meta)
	}
}

// replyMetaValue replies with the requested flags of msg, and with its body if the flag v is set.
func (c *conn) replyMetaValue(meta *wire.Meta, msg *storage.Delivery) {
	item := itemOf(msg)
	if !meta.Has(flagValue) {
		c.replyMeta("HD", item)
		return
	}

	buf := c.out.begin()
	buf = meta.AppendValue(buf, item) // only the header line
	buf = c.out.appendBody(buf, msg.Body)
	buf = append(buf, '\r', '\n')
	c.out.finish(buf)
}

// metaReserve handles an mg that reserves a message. If there is none, a quiet or blocking get continues in
// deferMetaGet.
func (c *conn) metaReserve(meta *wire.Meta) {
	if err := c.parseMetaKey(wire.OneOptions); err != nil {
		c.rejectCommand(err)
		return
	}

	lease, ok := c.metaLease(meta)
	if !ok {
		c.rejectCommand(wire.ErrExptime)
		return
	}

	if err := c.checkPermission(c.permissionToGet()); err != nil {
		c.rejectCommand(err)
		return
	}

	c.counts[cmdGet]++
	c.runMetaReserve(meta, lease)
}

// runMetaReserve serves a validated meta get, such as `mg jobs v`, whose key is in c.cmd.Key. It replies with a message
// or a miss, or sets up a wait for a message. A quiet get is one part of a pipelined multi-get, whose state is in
// c.protoState.getPipeline.
func (c *conn) runMetaReserve(meta *wire.Meta, lease time.Duration) {
	pipeline := &c.protoState.getPipeline

	// A repeated get in a pipeline takes no second message if the client could not tell the replies apart.
	skipRepeats := meta.Has(flagQuiet) && metaProtocol{}.skipsRepeats(c)
	if skipRepeats && pipeline.servedRequests.has(c.cmd.Args) {
		c.counts[getMisses]++
		return
	}

	found := c.metaFetch(meta, lease)
	if skipRepeats && found {
		pipeline.servedRequests.add(bytes.Clone(c.cmd.Args))
	}
}

// metaFetch serves a validated meta get (mg), whose key is in c.cmd.Key. It replies with a message or a miss, or defers
// the get until a message arrives. It reports whether it found one.
func (c *conn) metaFetch(meta *wire.Meta, lease time.Duration) bool {
	key := &c.cmd.Key
	quiet := meta.Has(flagQuiet)

	// A key such as jobs/close or jobs/abort first acks or releases the connection's previous message.
	pipeline := &c.protoState.getPipeline
	state := pipeline.stateFor(quiet) // quiet gets share their pipeline's state; any other starts afresh
	if !c.endEarlierReservations(state, key) {
		return false
	}
	if onlyEndsReservations(key) {
		c.counts[getMisses]++
		c.replyMetaMiss(meta)
		return false
	}

	delivery, found, err := c.fetchOne(state, key, lease)
	if missed := err == nil && !found; missed {
		// A quiet get is part of a pipelined multi-get, and shares the wait if any of those gets has a timeout.
		if quiet || c.waitTimeout(key) > 0 {
			c.deferMetaGet(meta, quiet)
			return false
		}
	}

	c.replyMetaResult(meta, delivery, found, err)
	return found
}

// metaLease returns the lease that the flag T requests, or leaseUnspecified without T. ok is false if the expiry is in
// the past.
func (c *conn) metaLease(meta *wire.Meta) (lease time.Duration, ok bool) {
	if !meta.Has(flagTime) {
		return leaseUnspecified, true
	}
	return c.leaseTime(meta.Exptime)
}

// deferMetaGet saves a get that found no message, to run it again when one arrives. A quiet get is part of a pipeline,
// whose wait starts at the final no-op command. Any other get starts its wait now.
func (c *conn) deferMetaGet(meta *wire.Meta, quiet bool) {
	pipeline := &c.protoState.getPipeline
	c.counts[getMisses]++
	pipeline.saveMiss(c.waitTimeout(&c.cmd.Key), c.cmd.Args)
	if quiet {
		return
	}

	// Treat this get as a pipeline of one. Ending it sets up the wait, after which the callback runs.
	c.endGetPipeline(metaProtocol{}, func(delivered int, ok bool) {
		if missed := ok && delivered == 0; missed {
			// The miss echoes flags of the request. Use the saved copy, since the input buffer may have been reused.
			meta.Parse(wire.VerbMetaGet, pipeline.request(0))
			c.replyMetaMiss(meta)
		}
		pipeline.reset()
	})
}

// metaProtocol implements getProtocol for mg.
type metaProtocol struct{}

// restoreGet makes a saved mg the connection's current command again, and returns the lease that it requests. It
// ignores errors, because the request was validated before it was saved.
func (metaProtocol) restoreGet(c *conn, request []byte) time.Duration {
	c.protoState.meta.Parse(wire.VerbMetaGet, request)
	c.parseMetaKey(wire.OneOptions)

	lease, _ := c.metaLease(&c.protoState.meta)
	return lease
}

// skipsRepeats reports whether identical gets in a pipeline must receive only one message. That is so if the client
// matches replies by key alone (k without O), because it would overlook a second message.
func (metaProtocol) skipsRepeats(c *conn) bool {
	return c.protoState.meta.Has(flagKey) && !c.protoState.meta.Has(flagOpaque)
}

// deliver replies to the current mg with msg.
func (metaProtocol) deliver(c *conn, msg storage.Delivery) {
	c.replyMetaValue(&c.protoState.meta, &msg)
}

// miss replies that no message has arrived, when the peer hangs up during a wait. Quiet gets report no misses, so only
// the mn that ends their pipeline gets a response.
func (metaProtocol) miss(c *conn) {
	if c.protoState.meta.Has(flagQuiet) {
		c.out.text(wire.Noop)
		return
	}
	c.replyMetaCode("EN")
}
