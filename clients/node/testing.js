// @ts-check
'use strict';
const { connect } = require('node:net');
const { devNull } = require('node:os');
const { setTimeout: sleep } = require('node:timers/promises'); // taken before a test can fake it
const { Client } = require('./src/client');
const { runFunction } = require('./src/handler');
const { kindOf } = require('./src/kinds');
const { Limits } = require('./src/limits');
const { refuseUnknown } = require('./src/options');
const { storedName } = require('./src/protocol');
const { defaultsUsed, offLimits, parseUrl } = require('./src/url');
const { DIRECTORY_PREFIX, ServerProcess, WAIT_LIMIT } = require('./testing-process');

/** @import * as api from './testing' */

/** In seconds. No lease or retry delay this long ends during a test, even under a debugger. */
const DAY = 86400;

/**
 * Calls check at short intervals until it returns true.
 * @param {string} goal
 * @param {() => Promise<boolean>} check
 */
async function poll(goal, check) {
  const deadline = process.uptime() + WAIT_LIMIT;
  while (!(await check())) {
    if (process.uptime() > deadline) throw new Error(`the test server did not ${goal} within ${WAIT_LIMIT} seconds`);
    await sleep(2);
  }
}

/** @param {{state: string, pending: number, stopping?: number, canceled?: boolean, refusal?: string}} batch */
function isFinishing({ state, pending, stopping = 0, canceled, refusal }) {
  return pending > 0 ? canceled && pending > stopping : state !== 'open' && !refusal;
}

/** Returns, as JSON, each host that a client would use by default, other than a test server. */
function inheritedHosts() {
  try {
    const { hosts } = parseUrl(process.env.QSERVER_URL || '127.0.0.1');
    return hosts.map((address) => JSON.stringify(address)).filter((host) => !host.includes(DIRECTORY_PREFIX));
  } catch { // no client can use it
    return [];
  }
}

class Server {
  #prefix;
  #process;
  #client;
  /** @type {Promise<number>} the HTTP port, once the latest start is complete */
  #started;

  /** @param {{prefix?: string}} [options] */
  constructor({ prefix = '', ...rest } = {}) {
    refuseUnknown(rest);
    const query = prefix && `?prefix=${encodeURIComponent(prefix)}`;
    this.#prefix = parseUrl(`localhost${query}`).prefix; // checks it before anything starts
    if ([...defaultsUsed].some((url) => !url.includes(DIRECTORY_PREFIX))) {
      process.emitWarning('a qserver client or worker was created before the test server, and has the earlier QSERVER_URL: '
        + 'create the server before you import the application');
    }

    this.#process = new ServerProcess();
    this.url = `qserver://${encodeURIComponent(this.#process.socket)}${query}`;
    this.#client = new Client(this.url);
    offLimits.set(this, inheritedHosts());
    this.#setVariables(0);
    this.#started = this.#start();
  }

  /** @type {api.Server['bodies']} */
  async bodies(queue, state) {
    return (await this.jobs(queue, state)).map(({ body }) => body);
  }

  /** @type {api.Server['jobs']} */
  async jobs(queue, state = 'waiting') {
    if (!['waiting', 'ready', 'delayed', 'dead'].includes(state)) {
      throw new TypeError(`invalid state ${state}: expected waiting, ready, delayed or dead`);
    }
    await this.#awaitCallbacks();

    // A job that becomes due between the two lists is in both.
    const name = this.#name(queue);
    const messages = new Map();
    for (const each of state === 'waiting' ? ['delayed', 'ready'] : [state]) {
      for (const message of await this.#list(`/api/v1/queue/messages?${name}&state=${each}`, 'messages')) messages.set(message.id, message);
    }

    const jobs = [];
    for (const { id, size, group, key, due, body_base64: listed = '' } of [...messages.values()].sort((a, b) => a.id - b.id)) {
      const start = Buffer.from(listed, 'base64'); // a list cuts long bodies off
      const body = start.length < size ? await this.#request(`/api/v1/queue/messages/${id}/body?${name}`) : start;
      if (!body) continue;

      const kind = kindOf(body);
      jobs.push({ body, ...(kind && { kind }), ...(group && { group }), ...(key && { key }), ...(due && { dueAt: new Date(due) }) });
    }
    return jobs;
  }

  /** @type {api.Server['drain']} */
  async drain(handler, queues, { limit = 1000, ...rest } = {}) {
    refuseUnknown(rest);
    if (typeof handler !== 'function') throw new TypeError('the handler must be a function, and comes before the queues');
    await this.#started;

    for (let count = 0; ; count++) {
      const job = await this.#reserve(queues);
      if (!job) return count;
      if (count >= limit) {
        await this.#client.requeue(job);
        throw new Error(`${job.queue} is not empty after ${limit} jobs: raise limit, unless a job enqueues itself`);
      }
      await this.#run(handler, job);
    }
  }

  /** @type {api.Server['makeDue']} */
  async makeDue(queue) {
    await this.#awaitCallbacks();
    let action = await this.#json(`/api/v1/queue/actions?${this.#name(queue)}`, { do: 'redrive', state: 'delayed' });
    if (!action) return 0;

    await poll('make the jobs due', async () => {
      action = await this.#json(`/api/v1/actions/${action.id}`);
      return action.ended;
    });
    return action.done;
  }

  /** @type {api.Server['relay']} */
  async relay(databaseUrl) {
    if (!databaseUrl) throw new TypeError('relay needs the URL of the test database');
    await this.#started;
    await this.#process.relay(databaseUrl, this.url);
  }

  async reset() {
    const restart = () => this.#start(); // a purge would keep dedup IDs, settings and more
    this.#started = this.#started.then(restart, restart);
    await this.#started;
  }

  async close() {
    const close = async () => {
      await this.#client.close();
      await this.#process.close();
      offLimits.delete(this);
    };
    const closed = this.#started.then(close, close);
    this.#started = closed.then(() => Promise.reject(new Error('the test server is closed')));
    this.#started.catch(() => {});
    await closed;
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  async #start() {
    const port = await this.#process.restart();
    this.#setVariables(port);
    return port;
  }

  /** @param {number} port is 0, which nothing can listen on, until the HTTP port is known */
  #setVariables(port) {
    Object.assign(process.env, { QSERVER_URL: this.url, QSERVER_ADMIN: `127.0.0.1:${port}`, QSERVER_CONFIG: devNull });
    for (const name of ['QSERVER_ADMIN_CA', 'QSERVER_TOKEN', 'QSERVER_REPL_SECRET_FILE']) delete process.env[name];
  }

  /** @param {string | readonly string[]} queues */
  async #reserve(queues) {
    const job = await this.#client.reserve(queues, { lease: DAY });
    if (job) return job;
    await this.#awaitCallbacks();
    return this.#client.reserve(queues, { lease: DAY });
  }

  /**
   * Runs a job and reports its outcome as a worker would, except for the length of delays, and that an unknown kind fails.
   * @param {import('./index').Handler} handler
   * @param {import('./index').Job} job
   */
  async #run(handler, job) {
    /** @type {unknown} */
    let thrown;
    const limits = new Limits();
    const outcome = limits.end(await runFunction(handler, job, new AbortController(), limits, (error) => {
      thrown = error;
    }));

    if (typeof outcome === 'string') {
      await this.#client.ack(job);
    } else if ('delay' in outcome && !outcome.unknownKind) {
      await this.#client.requeue(job, { delay: DAY });
    } else {
      const { reason, bury } = 'reason' in outcome ? outcome : { reason: thrown, bury: false };
      await (bury ? this.#client.bury(job, reason) : this.#client.fail(job, reason, { backoff: DAY }));
      throw thrown;
    }
  }

  /** The server enqueues a batch's callback, and removes canceled members, shortly after it has replied. */
  #awaitCallbacks() {
    return poll('finish a batch', async () => !(await this.#list('/api/v1/batches', 'batches')).some(isFinishing));
  }

  /**
   * Returns a query parameter, because a path cannot name every queue. Only the memcached port drops a name's braces.
   * @param {string} queue
   */
  #name(queue) {
    return `name=${encodeURIComponent(storedName(this.#prefix, queue).replace(/^\{(.+)\}$/s, '$1'))}`;
  }

  /**
   * @param {string} path
   * @param {string} field
   */
  async #list(path, field) {
    const entries = [];
    for (let page = await this.#json(path); page; page = page.next && await this.#json(page.next)) entries.push(...page[field]);
    return entries;
  }

  /**
   * @param {string} path
   * @param {object} [body]
   */
  async #json(path, body) {
    const reply = await this.#request(path, body);
    return reply && JSON.parse(reply.toString());
  }

  /**
   * Returns null for a queue or message that does not exist. It avoids fetch and node:http, which tests often intercept.
   * @param {string} path
   * @param {object} [body]
   */
  async #request(path, body) {
    const socket = connect(await this.#started, '127.0.0.1');
    socket.setTimeout(WAIT_LIMIT * 1000, () => socket.destroy(new Error(`the test server did not reply within ${WAIT_LIMIT} seconds`)));
    const text = body ? JSON.stringify(body) : '';
    socket.write(`${body ? 'POST' : 'GET'} ${path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n`
      + `Content-Type: application/json\r\nContent-Length: ${text.length}\r\n\r\n${text}`);

    const chunks = [];
    for await (const chunk of socket) chunks.push(chunk);
    const response = Buffer.concat(chunks);

    const status = response.toString('latin1', 9, 12);
    const data = bodyOf(response);
    if (status === '404') return null;
    if (!status.startsWith('2')) throw new Error(`the test server refused ${path}: ${data}`);
    return data;
  }
}

/**
 * Returns the body of a complete HTTP response, which may be chunked.
 * @param {Buffer} response
 */
function bodyOf(response) {
  let offset = response.indexOf('\r\n\r\n') + 4;
  if (!/^Transfer-Encoding: chunked/im.test(response.toString('latin1', 0, offset))) return response.subarray(offset);

  const chunks = [];
  for (;;) {
    const start = response.indexOf('\r\n', offset) + 2;
    const size = parseInt(response.toString('latin1', offset, start), 16);
    if (Number.isNaN(size)) throw new Error('the response of the test server is incomplete');
    if (size === 0) return Buffer.concat(chunks);

    chunks.push(response.subarray(start, start + size));
    offset = start + size + 2;
  }
}

/** @type {typeof api.makeJob} */
function makeJob(queue, body, fields) {
  const defaults = { id: 0, receipt: '0', attempt: 1, lastAttempt: false, enqueuedAt: new Date(), trace: null, error: null, flags: 0 };
  const bytes = Buffer.from(body);
  const kind = kindOf(bytes);
  return { queue, body: bytes, ...defaults, ...(kind && { kind }), signal: new AbortController().signal, ...fields };
}

module.exports = { Server, makeJob };
