// @ts-check
'use strict';
const { UnavailableError } = require('./errors');
const { Retries } = require('./retries');

/**
 * @import { Job } from '../index'
 * @import { Get } from './protocol'
 */

/** The second get of a pipeline shows whether more than one job was ready. */
const MIN_GETS = 2;
/** If every get of a pipeline has found a job, the next pipeline is this many times as long. */
const GROWTH = 4;

/**
 * Reserves jobs for the idle slots of a SlotSessions. It sends one pipeline of gets at a time, with at most one get for
 * each idle slot. Only the first get waits on the server; the others run right after it.
 */
class Reserver {
  /** Whether the slots may take further jobs on these connections. */
  active = true;
  #retries;
  /** @type {{resolve: (job: Job | null) => void, reject: (error: unknown) => void}[]} */
  #idle = [];
  #running = false;
  #gets = MIN_GETS;
  /** Whether the server has accepted a get. Until then, a refusal points to a wrong setting. */
  #accepted = false;

  /**
   * @param {import('./slot-sessions').SlotSessions} sessions
   * @param {(message: string) => void} log
   */
  constructor(sessions, log) {
    this.sessions = sessions;
    this.#retries = new Retries(sessions.hosts, log);
  }

  /**
   * Waits for an idle slot's next job. It returns null once the reserver is no longer active.
   * @returns {Promise<Job | null>}
   */
  next() {
    return new Promise((resolve, reject) => {
      this.#idle.push({ resolve, reject });
      if (!this.#running) void this.#run();
    });
  }

  async #run() {
    this.#running = true;
    while (this.active && this.#idle.length > 0) {
      await this.#sendPipeline().catch((error) => this.#recover(error));
    }
    this.#running = false;

    for (const { resolve } of this.#idle.splice(0)) resolve(null);
  }

  async #sendPipeline() {
    const { sessions } = this;
    await sessions.prepare(this.#retries.openRound());
    if (!this.active) return;

    const start = performance.now();
    const length = Math.min(this.#gets, this.#idle.length);
    const gets = Array.from({ length }, (_, i) => this.#reserve(i === 0 ? sessions.getWaiting : sessions.getNow));
    await Promise.allSettled(gets); // a slot stays idle until its get has ended, even if another has failed

    this.#gets = MIN_GETS; // in case one has failed
    const found = (await Promise.all(gets)).filter(Boolean).length;
    this.#gets = Math.max(MIN_GETS, found === length ? length * GROWTH : found + 1);

    // A get does not wait if its connection holds as many jobs as -max-held allows. Their leases outlive the
    // connection, so a new one lets the other slots work.
    const didNotWait = found === 0 && performance.now() - start < sessions.getWaiting.wait * 500;
    if (didNotWait && sessions.shared) sessions.waits.reconnect();
  }

  /**
   * Sends one get, and passes its job to an idle slot at once. Returns whether it has found one.
   * @param {Get} get
   */
  async #reserve(get) {
    const job = await this.sessions.waits.get(this.#retries.openRound(), get);
    this.#accepted = true;
    this.#retries.succeeded();

    if (job) this.#idle.pop()?.resolve(job);
    return job !== null;
  }

  /**
   * Pauses after an error, or stops if no retry can help. One idle slot then gets an error that ends the worker.
   * @param {unknown} error
   */
  async #recover(error) {
    const starting = !this.#accepted;
    const fatal = !starting || error instanceof UnavailableError ? this.#retries.lockout(error, { starting }) : error;
    if (!fatal) return this.#retries.pause(error);

    this.active = false;
    this.#idle.pop()?.reject(fatal);
  }
}

exports.Reserver = Reserver;
