// @ts-check
'use strict';
const { Acks } = require('./acks');
const { Consumer } = require('./consumer');
const { LeaderFinder } = require('./leader');
const { Reserver } = require('./reserver');
const { SlotSessions } = require('./slot-sessions');

/**
 * @import { Job } from '../index'
 * @import { Outcome, Settings, Subject } from './consumer'
 * @typedef {{settings: Settings, expiries: BigInt64Array, ackMemory: Int32Array}} Shared
 * @typedef {{slots: number[], jobs: Job[]}} Batch
 * @typedef {{slot: number, outcome: Outcome} | 'acks' | 'stop' | 'exit'} ToThread
 * @typedef {Batch | {lost: number} | {log: string} | {log: string, slot: number, subject: Subject}
 *   | {fatal: string, name: string}} FromThread lost is a slot
 */

/**
 * Does a worker's network I/O, and exchanges jobs and outcomes with it through a port. It resolves once every outcome is reported.
 * @param {import('node:worker_threads').MessagePort} port
 * @param {Shared} shared
 */
async function runSlots(port, { settings, expiries, ackMemory }) {
  /** @param {FromThread} message */
  const post = (message) => port.postMessage(message);
  const finder = new LeaderFinder(settings.config);
  const acks = new Acks(ackMemory);

  /** @type {Consumer[]} by slot */
  const consumers = [];
  /** @type {((outcome: Outcome) => void)[]} by slot */
  const resolvers = [];
  /** @type {Batch} the jobs that have arrived together, and cross to the main thread in one message */
  const batch = { slots: [], jobs: [] };

  port.on('message', (/** @type {ToThread} */ message) => {
    if (typeof message === 'object') return resolvers[message.slot](message.outcome);

    if (message !== 'acks') consumers.forEach((consumer) => consumer.stop());
    for (const slot of acks.take()) resolvers[slot]('ack');
    if (message === 'exit') resolvers.forEach((resolve) => resolve('requeue')); // started jobs already have an outcome
  });

  const postBatch = () => post({ slots: batch.slots.splice(0), jobs: batch.jobs.splice(0) });

  /** @type {(slot: number, reserver: Reserver) => Promise<void>} */
  function consume(slot, reserver) {
    /** @type {(text: string, subject?: Subject) => void} */
    const log = (text, subject) => post(subject ? { log: text, slot, subject } : { log: text });
    consumers[slot] = new Consumer(settings, reserver, log, expiries.subarray(slot), () => post({ lost: slot }));
    return consumers[slot].run((job) => new Promise((resolve) => {
      resolvers[slot] = resolve;
      batch.slots.push(slot);
      if (batch.jobs.push(job) === 1) process.nextTick(postBatch);
    }));
  }

  /** @param {number} slots */
  const newReserver = (slots) => new Reserver(new SlotSessions(settings, finder, slots), (log) => post({ log }));

  const shared = settings.sharesConnections ? newReserver(settings.concurrency) : undefined;

  await Promise.all(Array.from({ length: settings.concurrency }, async (_, slot) => consume(slot, shared ?? newReserver(1)))
    .map((run) => run.catch((error) => post({ fatal: error.message, name: error.name }))));
}

module.exports = { runSlots };
