// @ts-check
'use strict';
const { MAX_DELAY } = require('./errors');
const protocol = require('./protocol');

/** @type {typeof import('../index').outboxRow} */
function outboxRow({ queue, unique = false, batch, ...message }) {
  // Refuse now what the relay would set aside.
  protocol.enqueue(queue, message, unique, 0, batch == null ? undefined : protocol.storedBatch('', batch));
  const { body, delay, at, ttl, dedup, priority, trace, group, groupLimit, key } = message;
  if (dedup != null) throw new TypeError('an outbox row has a dedup ID of its own');

  const now = Date.now();
  const due = delay ? Math.ceil(now + delay * 1000) : at?.getTime();
  if (Math.max(((due ?? now) - now) / 1000, ttl ?? 0) > MAX_DELAY) throw new RangeError('delay, at and ttl must be within ten years');

  const options = { at: due && due / 1000, ttl, priority, trace, group, group_limit: groupLimit, key, unique: unique || undefined, batch };
  return [queue, Buffer.from(body), JSON.stringify(options)]; // as a string, a body would lose its backslashes in bytea
}

module.exports = { outboxRow };
