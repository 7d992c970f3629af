// @ts-check
'use strict';
const { randomBytes } = process.getBuiltinModule('node:crypto');
const {
  BatchExistsError, NoBatchError, QserverError, RefusedError, UnavailableError, concernsOneTry, hadNoEffect, outcomeUnknown,
} = require('./errors');
const { Joins } = require('./joins');
const { LeaderFinder } = require('./leader');
const { refuseUnknown } = require('./options');
const { Pool } = require('./pool');
const protocol = require('./protocol');
const { seconds } = require('./seconds');
const { Session, connectionRefusals } = require('./session');
const { parseUrl } = require('./url');

/**
 * @import * as api from '../index'
 * @typedef {Iterable<api.Body | api.Message | api.QueueMessage>} Messages
 * @typedef {Map<number, {queue: string, command: protocol.Command}>} Chunk
 */

const CHUNK_MESSAGES = 1000;
const CHUNK_BYTES = 1 << 20;
/** Finds a live host, and needs no permission. */
const PING = { line: 'stats qserver' };

let lastBulk = 0;

/**
 * Yields enqueue commands in bounded groups, keyed by the index of their message.
 * @param {string} prefix
 * @param {string | undefined} queue overrides the messages' own
 * @param {Messages} messages
 * @param {api.EnqueueOptions} options
 * @param {boolean} unique
 * @param {protocol.StoredBatch} [batch]
 */
function* chunks(prefix, queue, messages, options, unique, batch) {
  /** @type {Chunk} */
  let chunk = new Map();
  let [index, bytes] = [0, 0];
  const bulk = ++lastBulk;
  for (const item of messages) {
    const given = typeof item === 'string' || ArrayBuffer.isView(item) ? { body: item } : item;
    const { queue: ownQueue, unique: ownUnique = false, ...message } = /** @type {api.QueueMessage} */ ({ ...options, ...given });
    const name = queue ?? ownQueue;
    const command = protocol.enqueue(protocol.storedName(prefix, name), message, unique || ownUnique, bulk, batch);
    chunk.set(index++, { queue: name, command });
    bytes += command.body?.length ?? 0;
    if (chunk.size === CHUNK_MESSAGES || bytes >= CHUNK_BYTES) {
      yield chunk;
      [chunk, bytes] = [new Map(), 0];
    }
  }
  yield chunk;
}

/**
 * Returns a message with the options that the caller has set by hand.
 * @type {(message: api.QueueMessage, options?: object) => api.QueueMessage}
 */
function override(message, options) {
  return options ? { ...message, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value != null)) } : message;
}

/** @type {(first: unknown) => first is object} tells a message, or a list of them, from a queue's name */
const isObject = (first) => typeof first === 'object' && first !== null;

/** @implements {api.Client} */
class Client {
  #config;
  #session;
  #pool;
  /** @type {Set<Promise<unknown>>} */
  #calls = new Set();
  #joins = new Joins();

  /**
   * @param {string} [url]
   * @param {object} [options] there are none, and an ignored one such as ca would leave the connection unencrypted
   */
  constructor(url, options) {
    refuseUnknown(options ?? {}, '; put it in the URL');
    this.#config = parseUrl(url);
    const finder = new LeaderFinder(this.#config);
    this.#session = new Session(this.#config, finder);
    this.#pool = new Pool(() => new Session(this.#config, finder));
  }

  /** @type {(queue: string | api.QueueMessage, body?: any, options?: api.EnqueueOptions) => Promise<number | null>} */
  async enqueue(queue, body, options) {
    if (isObject(queue)) {
      const { batch, ...message } = override(queue, body);
      return (await this.enqueueMany([message], { batch }))[0];
    }

    const { batch, ...message } = { ...options, body };
    return (await this.enqueueMany(queue, [message], { batch }))[0];
  }

  /** @type {(queue: string | Iterable<api.QueueMessage>, messages?: any, options?: api.EnqueueOptions) => Promise<(number | null)[]>} */
  async enqueueMany(queue, messages, options = {}) {
    const ids = isObject(queue) ? this.#enqueueAll(undefined, queue, messages ?? {}, false) : this.#enqueueAll(queue, messages, options, false);
    return (await ids).map((id) => id ?? null);
  }

  /** @type {api.Client['add']} */
  async add(queue, body, options) {
    const { batch, ...message } = { ...options, body };
    return (await this.addMany(queue, [message], { batch }))[0];
  }

  /** @type {api.Client['addMany']} */
  async addMany(queue, messages, options = {}) {
    return (await this.#enqueueAll(queue, messages, options, true)).map((id) => id !== undefined);
  }

  /** @type {api.Client['reserve']} */
  async reserve(queues, { wait = 0, lease = 30, ...rest } = {}) {
    refuseUnknown(rest);
    const until = performance.now() / 1000 + seconds('wait', wait);
    const left = () => Math.max(0, until - performance.now() / 1000);
    return this.#track(async () => {
      const session = await this.#pool.take(wait + Math.max(this.#config.timeout, this.#config.retry));
      return session.retrying(async (round) => {
        await session.move(round); // its jobs keep their leases, and any connection can settle them
        return session.reserve(round, [queues].flat(), left(), lease);
      }, { wait: left() }).finally(() => this.#pool.release(session));
    });
  }

  /** @type {api.Client['ack']} */
  async ack(job) {
    return this.#update(protocol.ack(this.#storedJob(job)));
  }

  /** @type {api.Client['ackFailed']} */
  async ackFailed(job, reason) {
    return this.#update(protocol.ackFailed(this.#storedJob(job), reason));
  }

  /** @type {api.Client['fail']} */
  async fail(job, reason, { backoff, position, ...rest } = {}) {
    refuseUnknown(rest);
    return this.#update(protocol.fail(this.#storedJob(job), reason, backoff, position));
  }

  /** @type {api.Client['bury']} */
  async bury(job, reason) {
    return this.#update(protocol.bury(this.#storedJob(job), reason));
  }

  /** @type {api.Client['requeue']} */
  async requeue(job, { delay, ...rest } = {}) {
    refuseUnknown(rest);
    return this.#update(protocol.requeue(this.#storedJob(job), delay));
  }

  /** @type {api.Client['extend']} */
  async extend(job, lease) {
    return this.#update(protocol.extend(this.#storedJob(job), lease));
  }

  /** @type {api.Client['counts']} */
  async counts(queue) {
    return protocol.parseCounts(await this.#send(protocol.command('me', this.#storedName(queue))));
  }

  /** @type {api.Client['purge']} */
  async purge(queue) {
    const name = this.#storedName(queue);
    const { body } = await this.#sendOnce(protocol.command('me', name), protocol.command('ma', name, ['purge'], ['v']));
    return Number(body.toString());
  }

  /** @type {(queue: string, key: string | number, options?: { running?: boolean }) => Promise<boolean>} */
  async cancel(queue, key, options = {}) {
    // As a callback of map or forEach, this method gets an index or a key in place of the options.
    const { running = false, ...rest } = options && typeof options === 'object' ? options : {};
    refuseUnknown(rest);

    const command = protocol.cancel(this.#storedName(queue), key, running);
    return (await this.#sendOnce(PING, command)).status === 'HD'; // a producer may not count
  }

  /** @type {(queue: string | api.QueueMessage, body?: any, options?: api.BatchOptions) => Promise<string>} */
  async openBatch(queue, body, options = {}) {
    if (isObject(queue)) {
      const { queue: name, body: callback, ...rest } = override(queue, body);
      if ((rest.group ?? rest.key) != null) throw new TypeError("a batch's callback cannot have a group or key");
      return this.openBatch(name, callback, rest);
    }

    const name = options.name ?? randomBytes(16).toString('hex');
    const batch = `${queue}:${name}`;

    const command = protocol.openBatch(this.#storedName(queue), body, { ...options, name });
    const stored = new Map();
    await this.#track(() => this.#store(new Map([[0, { queue, command }]]), stored));
    if (stored.size === 0) throw new BatchExistsError(`batch ${batch} exists, and has not finished`);
    return batch;
  }

  /** @type {api.Client['closeBatch']} */
  async closeBatch(batch) {
    await this.#track(() => this.#endBatch(batch, 'close'));
  }

  /** @type {api.Client['abortBatch']} */
  async abortBatch(batch) {
    await this.#track(() => this.#endBatch(batch, 'abort'));
  }

  /** @type {api.Client['cancelBatch']} */
  async cancelBatch(batch) {
    await this.#track(() => this.#endBatch(batch, 'cancel'));
  }

  /** @type {api.Client['batchInfo']} */
  async batchInfo(batch) {
    const { status, body } = await this.#send(protocol.batchInfo(this.#storedBatch(batch)));
    return status === 'VA' ? protocol.parseBatchStatus(this.#config.prefix, JSON.parse(body.toString())) : null;
  }

  async close() {
    await Promise.allSettled(this.#calls);
    this.#session.close();
    this.#pool.close();
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  /**
   * After a lost response, a missing batch is no error, because the earlier attempt may have let it finish.
   * @param {string} batch
   * @param {protocol.BatchAction} action
   */
  async #endBatch(batch, action) {
    const command = protocol.endBatch(this.#storedBatch(batch), action);

    const errors = action === 'cancel' ? [] : await this.#joins.settle(batch); // a cancellation is meant to stop them
    if (action === 'close' && errors.length > 0) { // the batch would succeed without those members
      const message = `batch ${batch} was not closed, because an enqueue failed; add the missing jobs, or abort it`;
      throw new QserverError(message, { cause: errors[0] });
    }

    let maybeApplied = false;
    const { status } = await this.#session.retrying(async (round) => {
      await this.#session.moveAndSend(round, PING); // a stale connection would count as a lost response
      return this.#session.moveAndSend(round, command).catch((error) => {
        maybeApplied ||= !hadNoEffect(error);
        throw error;
      });
    });
    if (status !== 'HD' && !maybeApplied) throw new NoBatchError(`batch ${batch} has finished, or was never opened`);
  }

  /**
   * Calls #storeAll, and makes the end of the messages' batch wait for it.
   * @param {string | undefined} queue
   * @param {Messages} messages
   * @param {api.EnqueueOptions} options
   * @param {boolean} unique
   */
  #enqueueAll(queue, messages, { batch, ...options }, unique) {
    if (batch == null) return this.#storeAll(queue, messages, options, unique);
    return this.#joins.track(batch, this.#storeAll(queue, messages, options, unique, this.#storedBatch(batch)));
  }

  /**
   * Returns each message's ID, null for a duplicate, or undefined for a unique message whose key is taken.
   * @param {string | undefined} queue
   * @param {Messages} messages
   * @param {api.EnqueueOptions} options
   * @param {boolean} unique
   * @param {protocol.StoredBatch} [batch]
   */
  async #storeAll(queue, messages, options, unique, batch) {
    if (typeof messages === 'string') throw new TypeError('messages must be a list, not a string');
    if (options.dedup != null) throw new TypeError('a shared dedup ID would discard all messages but one; set it per message');
    if (options.key != null) throw new TypeError('a shared key would keep only one message; set it per message');
    /** @type {Map<number, number | null>} */
    const stored = new Map();
    return this.#track(async () => {
      let length = 0;
      try {
        for (const chunk of chunks(this.#config.prefix, queue, messages, options, unique, batch)) {
          length += chunk.size;
          await this.#store(chunk, stored);
        }
      } catch (error) {
        throw error instanceof Error ? Object.assign(error, { stored }) : error;
      }
      return Array.from({ length }, (_, index) => stored.get(index));
    });
  }

  /**
   * Sends a chunk, and adds the accepted messages to stored. It resends only unanswered ones: a refused one would follow its successors.
   * The refusal of a resend leaves open whether an earlier try has stored the message.
   * @param {Chunk} chunk
   * @param {Map<number, number | null>} stored
   */
  async #store(chunk, stored) {
    /** @type {unknown} */
    let refusal;
    /** @type {Error | undefined} */
    let unknown;
    const maybeStored = new Set();
    await this.#session.retrying(async (round) => {
      /** @type {Error | undefined} */
      let outage;
      await Promise.all([...chunk].map(async ([index, { queue, command }]) => {
        try {
          const response = await this.#session.moveAndSend(round, command);
          if (response.status !== 'EX') stored.set(index, protocol.parseId(queue, response));
        } catch (error) {
          if (error instanceof UnavailableError && !hadNoEffect(error)) {
            maybeStored.add(index);
            outage = error; // one without effect would hide that this try may have had one
            return;
          }
          if (error instanceof UnavailableError || (error instanceof RefusedError && connectionRefusals.has(error))) {
            outage ??= error;
            return;
          }
          if (concernsOneTry(error) && maybeStored.has(index)) unknown ??= outcomeUnknown(error);
          refusal ??= error;
        }
        chunk.delete(index);
      }));
      if (outage) throw outage;
    });
    if (refusal) throw unknown ?? refusal;
  }

  /** @param {string} queue */
  #storedName(queue) {
    return protocol.storedName(this.#config.prefix, queue);
  }

  /** @param {string} batch */
  #storedBatch(batch) {
    return protocol.storedBatch(this.#config.prefix, batch);
  }

  /** @param {api.Reservation} job */
  #storedJob(job) {
    return protocol.storedJob(this.#config.prefix, job);
  }

  /** @param {protocol.Command} command */
  async #update(command) {
    return (await this.#send(command)).status === 'HD';
  }

  /** @param {protocol.Command} command */
  #send(command) {
    return this.#track(() => this.#session.retrying((round) => this.#session.moveAndSend(round, command)));
  }

  /**
   * Sends a command whose repetition could delete newer messages.
   * @param {protocol.Command} probe finds a live host
   * @param {protocol.Command} command
   */
  #sendOnce(probe, command) {
    let sent = false;
    return this.#track(() => this.#session.retrying(async (round) => {
      sent = false;
      await this.#session.moveAndSend(round, probe);
      sent = true;
      return this.#session.moveAndSend(round, command);
    }, { repeatable: (error) => !sent || hadNoEffect(error) }));
  }

  /**
   * Makes close wait for an operation.
   * @template T
   * @param {() => Promise<T>} operation
   */
  #track(operation) {
    const call = operation();
    this.#calls.add(call);
    return call.finally(() => this.#calls.delete(call));
  }
}

exports.Client = Client;
