// @ts-check
'use strict';
const { Connection } = require('./connection');
const { LateReplies } = require('./late-replies');
const { Host, Round } = require('./servers');
const { FIRST_TRY, handshake } = require('./session');

/**
 * @import { Command } from './protocol'
 * @import { Server } from './servers'
 */

// The pause after a search that finds no leader doubles between these limits.
const MIN_PAUSE_MS = 1000;
const MAX_PAUSE_MS = 60_000;

/**
 * Finds the leader of a cluster among the URL's addresses. Calls prefer the leader, because a follower has to relay
 * each command. All sessions of a client or worker share one finder.
 */
class LeaderFinder {
  /** @type {string | undefined} */
  #leaderName;
  #config;
  #lateReplies;
  #searching = false;
  #pause = 0;
  #pausedUntil = 0;
  /** @type {(Host | Server)[]} what the last search has left: hosts to look up, and servers to ask */
  #stepsLeft = [];

  /** @param {import('./url').Config} config */
  constructor(config) {
    this.#config = config;
    this.hosts = config.hosts.map((address) => new Host(address));
    this.#lateReplies = new LateReplies(config, this.hosts);
  }

  /**
   * Whether to search now. Only one call does at a time, so that a dead host delays no other. A new connection does
   * not, so that a script never pays for a search.
   * @param {Connection} follower
   */
  isDue(follower) {
    return !this.#searching && performance.now() >= Math.max(this.#pausedUntil, follower.toldAt + MIN_PAUSE_MS);
  }

  /** @param {Connection} connection is new, and about to be used */
  adopt(connection) {
    const { server, role, leaderName = this.#leaderName } = connection;
    if (!role) return;
    server.worked();
    connection.lateReplies = this.#lateReplies;

    if (role !== 'leader' && leaderName === this.#leaderName) return;
    this.#leaderName = leaderName;
    this.#stepsLeft = [];
    this.#pause = 0;
    this.#pausedUntil = 0;
  }

  /** Postpones the next search, unless another call just has. */
  pause() {
    if (performance.now() < this.#pausedUntil) return;
    this.#pause = Math.min(Math.max(2 * this.#pause, MIN_PAUSE_MS), MAX_PAUSE_MS);
    this.#pausedUntil = performance.now() + this.#pause * (0.75 + Math.random() / 2);
  }

  /**
   * Returns a new connection to the leader, if it finds one. It never rejects. No step begins after FIRST_TRY: the next
   * search takes those that are left.
   * @param {Connection} inUse
   * @param {Set<string>} skipped endpoints
   * @param {Command} [greeting]
   */
  async search(inUse, skipped, greeting) {
    this.#searching = true;
    try {
      const deadline = performance.now() + FIRST_TRY * 1000;
      const steps = this.#stepsLeft;
      if (steps.length === 0) steps.push(...new Set(new Round(this.hosts).remaining().map((server) => server.host)));

      /** @type {Map<Host, Server[]>} */
      const current = new Map();
      for (let step; performance.now() < deadline && (step = steps.shift());) {
        const host = step instanceof Host ? step : step.host;
        const servers = current.get(host) ?? await host.currentServers(inUse.server, FIRST_TRY);
        current.set(host, servers);

        // A question follows even a late lookup, or a slow resolver would keep every search from asking.
        const [server, ...rest] = step instanceof Host ? servers : [step];
        steps.unshift(...rest);
        if (servers.includes(server) && !skipped.has(server.endpoint)) {
          const found = await this.#connectIfLeader(server, inUse, greeting);
          if (found) return found;
        }
      }
      this.pause();
    } finally {
      this.#searching = false;
    }
  }

  /** @type {(server: Server, inUse: Connection, greeting?: Command) => Promise<Connection | undefined>} */
  async #connectIfLeader(server, inUse, greeting) {
    const config = this.#config;
    let connection;
    try {
      connection = await server.guard(() => handshake(new Connection(server, config), config, FIRST_TRY, FIRST_TRY));
      if (server === inUse.server) inUse.leaderName ??= connection.leaderName; // it was opened during an election
      if (connection.role === 'leader') {
        if (greeting) await connection.send(greeting, FIRST_TRY);
        this.adopt(connection);
        return connection;
      }
    } catch { /* The connection in use still works. */ }
    connection?.close();
  }
}

exports.LeaderFinder = LeaderFinder;
