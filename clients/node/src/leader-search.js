// @ts-check
'use strict';
// Asks the addresses of a URL for their roles. It never dials the leader's address as a server reports it, which may be
// unreachable from here, or missing from the certificate.
const { setTimeout: sleep } = require('node:timers/promises');
const { Connection } = require('./connection');
const { Host } = require('./servers');
const { FIRST_TRY, handshake } = require('./session');

/**
 * @import { Search } from './leader'
 * @import { Server } from './servers'
 * @import { Config } from './url'
 */

/** Seconds for a lookup, a login or the response to stats. */
const TIMEOUT = 2;

/**
 * Lets a process that has nothing else to do exit before the next step. Node cannot unreference a lookup or a
 * connection attempt, so an unbroken chain of them would keep the process alive.
 */
const allowExit = () => sleep(1, undefined, { ref: false });

/**
 * Returns a server's role in its cluster, 'none' if it is in no cluster, or 'unknown' after any error. It needs a new
 * connection, because a follower relays even stats once it has relayed a command.
 * @type {(config: Config, server: Server, signal: AbortSignal) => Promise<string>}
 */
async function askRole(config, server, signal) {
  const timeout = Math.min(TIMEOUT, config.timeout);
  /** @type {Connection | undefined} */
  let connection;
  const close = () => connection?.close();
  signal.addEventListener('abort', close);

  try {
    // A leader that calls would skip as slow is of no use.
    connection = new Connection(server, config, { background: true });
    await handshake(connection, config, Math.min(FIRST_TRY, timeout), timeout);

    let role = 'none';
    const onStat = (/** @type {string[]} */ [name, value]) => {
      if (name === 'cluster_role') role = value;
    };
    const { status } = await connection.send({ line: 'stats', onStat }, timeout);
    return status === 'END' ? role : 'unknown';
  } catch {
    return 'unknown';
  } finally {
    signal.removeEventListener('abort', close);
    close();
  }
}

/**
 * Returns a search that asks one address after another, starting with the one in use, and skips those that fail. It
 * resolves a host only when it reaches it, because the lookup of a dead node's name can be slow.
 * @param {Config} config
 * @returns {Search}
 */
function createSearch(config) {
  // The search has hosts of its own, so that its lookups do not affect the order in which calls try them.
  const hosts = config.hosts.map((address) => new Host(address));

  return async (inUse, signal) => {
    const role = await askRole(config, inUse, signal);
    if (role === 'leader') return inUse;
    if (role === 'none') return 'nowhere';

    const asked = new Set([inUse.endpoint]);
    let unresolved = false;
    for (const host of hosts) {
      await allowExit();
      if (signal.aborted) break;

      if (host.name && await host.resolve(Math.min(TIMEOUT, config.timeout)).catch((thrown) => thrown)) {
        unresolved = true;
        continue;
      }

      for (const server of host.oneFamily(inUse)) {
        if (asked.has(server.endpoint)) continue;
        asked.add(server.endpoint);

        await allowExit();
        if (signal.aborted) break;
        if (await askRole(config, server, signal) === 'leader') return server;
      }
    }
    return asked.size > 1 || unresolved ? 'retry' : 'nowhere';
  };
}

module.exports = { createSearch };
