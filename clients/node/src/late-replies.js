// @ts-check
'use strict';
const { setImmediate: readInput, setTimeout: sleep } = process.getBuiltinModule('node:timers/promises');
const { Connection, LATE } = require('./connection');
const { FIRST_TRY, handshake } = require('./session');

/** While replies are late, asks one other server a second who leads, and closes the connections of a former leader. */
class LateReplies {
  /** @type {Set<Connection>} */
  connections = new Set();
  #config;
  #hosts;
  #asking = false;
  /** @type {{leaderName?: string, askedAt: number} | undefined} */
  #answer;
  /** Starts at random, so that clients spread over the followers. */
  #turn = Math.floor(Math.random() * 2 ** 16);

  /**
   * @param {import('./url').Config} config
   * @param {import('./servers').Host[]} hosts
   */
  constructor(config, hosts) {
    this.#config = config;
    this.#hosts = hosts;
  }

  /** @param {Connection} connection removes itself when it gets input or closes */
  async watch(connection) {
    this.connections.add(connection);
    if (this.#asking) return this.#closeIfOutdated(connection);

    this.#asking = true;
    while (this.connections.size > 0) {
      const askedAt = performance.now();
      const deadline = sleep(LATE * 1000, undefined, { ref: false });
      this.#answer = { askedAt, leaderName: await this.#ask(deadline).catch(() => undefined) };

      await readInput(); // a reply may have arrived together with the answer
      for (const late of this.connections) this.#closeIfOutdated(late);
      await deadline;
    }
    this.#asking = false;
    this.#answer = undefined;
  }

  /** @param {Connection} connection */
  #closeIfOutdated(connection) {
    if (!this.#answer?.leaderName || this.#answer.askedAt < connection.toldAt) return;
    if (this.#answer.leaderName !== connection.leaderName) connection.close('no response, and the leader has changed');
  }

  /** @param {Promise<void>} deadline */
  async #ask(deadline) {
    const [{ server: late }] = this.connections;
    const others = this.#hosts.flatMap((host) => host.oneFamily(late)).filter((one) => one.endpoint !== late.endpoint);
    const next = others[this.#turn++ % others.length];
    const current = await next?.host.currentServers(late, FIRST_TRY) ?? [];
    const server = current.includes(next) ? next : current[0];

    return server?.guard(async () => {
      const connection = new Connection(server, this.#config);
      void deadline.then(() => connection.close());
      await handshake(connection, this.#config, LATE, LATE);
      connection.close();
      return connection.leaderName;
    });
  }
}

exports.LateReplies = LateReplies;
