// @ts-check
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const { Connection } = require('./connection');
const { AuthenticationError, ConnectError, RefusedError, UnavailableError, lacksOption } = require('./errors');
const protocol = require('./protocol');

/** @param {number} failures consecutive ones, before this one */
const backOff = (failures) => sleep(Math.min(25 * 2 ** failures, 500) * (0.5 + Math.random() / 2));

/**
 * Repeats an idempotent operation while the server is unavailable. Every host is tried, even if retry is 0.
 * @template T
 * @param {Pick<import('./url').Config, 'retry' | 'hosts'>} config
 * @param {() => Promise<T>} operation
 */
async function retrying({ retry, hosts }, operation, wait = 0) {
  const deadline = performance.now() + (wait + retry) * 1000;
  for (let failures = 0, untrusted = 0, sent = false; ; failures++) {
    try {
      return await operation();
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      sent ||= !(error instanceof ConnectError);
      untrusted = error instanceof ConnectError && error.untrusted ? untrusted + 1 : 0;
      if (!sent && untrusted >= hosts.length) throw new AuthenticationError(error.message);
      if ((!retry || performance.now() >= deadline) && failures + 1 >= hosts.length) {
        throw new UnavailableError(`${sent ? 'outcome unknown' : 'nothing was sent'}: ${error.message}`);
      }
    }
    await backOff(failures);
  }
}

/** An authenticated connection. After it breaks, the next command connects to the next host. */
class Session {
  #config;
  #greeting;
  #dials = 0;
  /** @type {{connection: Connection, ready: Promise<Connection>} | undefined} */
  #current;

  /**
   * @param {import('./url').Config} config
   * @param {protocol.Command} [greeting] sent first on every connection
   */
  constructor(config, greeting) {
    this.#config = config;
    this.#greeting = greeting;
  }

  /** @param {number} timeout */
  #connect(timeout) {
    if (!this.#current || this.#current.connection.error) {
      const { hosts } = this.#config;
      const connection = new Connection(hosts[this.#dials++ % hosts.length], this.#config);
      this.#current = { connection, ready: this.#handshake(connection, Math.min(timeout, this.#config.timeout)) };
    }
    return this.#current.ready;
  }

  /** @param {protocol.Command} command */
  async send(command, timeout = this.#config.timeout) {
    const connection = await this.#connect(timeout);
    const { fallback } = command;
    if (!fallback) return connection.send(command, timeout);
    try {
      if (!connection.oldServer) return await connection.send(command, timeout);
    } catch (error) {
      if (!(error instanceof RefusedError && lacksOption(error.message))) throw error;
      connection.oldServer = true;
    }
    return connection.send(fallback, timeout);
  }

  /**
   * @param {string[]} names without the prefix
   * @param {number} wait
   * @param {number} lease
   */
  async reserve(names, wait, lease) {
    const { prefix } = this.#config;
    const queues = names.map((name) => protocol.storedName(prefix, name));
    const start = performance.now();
    const commands = [protocol.reserve(queues, wait, lease), protocol.info(queues)];
    const [get, info] = commands.map((command) => this.send(command, wait + this.#config.timeout));
    const [message, details] = await Promise.all([get, info.catch(() => null)]);
    if (message.status !== 'VA') {
      if (performance.now() - start < wait * 500) await backOff(0); // a server that is shutting down does not wait
      return null;
    }
    // The lease outlives a connection that broke between the two responses.
    return protocol.parseJob(prefix, queues, message, details ?? await retrying(this.#config, () => this.send(protocol.info(queues, message))));
  }

  close() {
    this.#current?.connection.close();
  }

  /**
   * @param {Connection} connection
   * @param {number} timeout
   */
  async #handshake(connection, timeout) {
    const { user, password } = this.#config;
    try {
      // Log in only on demand: a server without users would enqueue the password.
      // qserver answers an unknown stats group with END, and memcached with ERROR.
      await connection.send({ line: 'stats qserver' }, timeout).catch((error) => {
        if (!(error instanceof AuthenticationError) || !user) throw error;
        const body = Buffer.from(`${user} ${password}`);
        return connection.send({ line: `set login 0 0 ${body.length}`, body }, timeout);
      });
      if (this.#greeting) await connection.send(this.#greeting, timeout);
      return connection;
    } catch (error) {
      connection.close();
      throw error instanceof UnavailableError ? Object.assign(new ConnectError(error.message), { untrusted: connection.untrusted }) : error;
    }
  }
}

module.exports = { Session, retrying, backOff };
