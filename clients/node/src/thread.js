// @ts-check
'use strict';
// The thread that does all of a worker's network I/O, so that a handler that blocks the event loop cannot stall it.
const { parentPort, workerData } = require('node:worker_threads');
const { inheritAuthorities } = require('./certificates');
const { Consumer } = require('./consumer');
const { LeaderFinder } = require('./leader');
const { createSearch } = require('./leader-search');

/**
 * @import { Outcome, Settings } from './consumer'
 * @typedef {{slot: number, outcome: Outcome} | 'stop' | 'exit'} ToThread
 * @typedef {{slot: number, job: import('../index').Job} | {log: string} | {fatal: string, name: string}} FromThread
 */

/** @type {{settings: Settings, authorities?: string[], finished: Int32Array, expiries: BigInt64Array}} */
const { settings, authorities, finished, expiries } = workerData;
inheritAuthorities(authorities);
/** @param {FromThread} message */
const post = (message) => parentPort?.postMessage(message);
const finder = new LeaderFinder(createSearch(settings.config));
const consumers = Array.from({ length: settings.concurrency },
  (_, slot) => new Consumer(settings, finder, (log) => post({ log }), expiries.subarray(slot)));
/** @type {((outcome: Outcome) => void)[]} */
const resolvers = [];

parentPort?.on('message', (/** @type {ToThread} */ message) => {
  if (typeof message === 'object') return resolvers[message.slot](message.outcome);
  for (const consumer of consumers) consumer.stop();
  if (message === 'exit') resolvers.forEach((resolve) => resolve('requeue')); // started jobs already have an outcome
});

const runs = consumers.map((consumer, slot) => consumer.run((job) => new Promise((resolve) => {
  resolvers[slot] = resolve;
  post({ slot, job });
})).catch((error) => post({ fatal: error.message, name: error.name })));

Promise.all(runs).then(() => {
  Atomics.store(finished, 0, 1);
  Atomics.notify(finished, 0);
  process.exit(); // ends only this thread
});
