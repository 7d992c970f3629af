// @ts-check
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const { AuthenticationError, ConnectError, PermissionError, RefusedError, UnavailableError } = require('./errors');
const protocol = require('./protocol');
const { timerDelay } = require('./seconds');
const { Session, backOff } = require('./session');

/**
 * @import { Job, Position } from '../index'
 * @typedef {{config: import('./url').Config, queues: string[], concurrency: number, lease: number, backoff?: number, name: string}} Settings
 * @typedef {'ack' | 'requeue' | {reason: string, position?: Position}} Outcome
 */

/** A waiting get is never abandoned, because it may take a lease. Short waits keep stopping quick. */
const WAIT = 1;

/** Reserves one job at a time, extends its lease, and reports its outcome. */
class Consumer {
  #settings;
  #session;
  #log;
  #stoppedAt = Infinity;
  #failures = 0;
  /** How many of the latest failures were rejected certificates. */
  #untrusted = 0;

  /**
   * @param {Settings} settings
   * @param {(message: string) => void} log
   */
  constructor(settings, log) {
    this.#settings = settings;
    const queue = protocol.storedName(settings.config.prefix, settings.queues[0]);
    this.#session = new Session(settings.config, protocol.command('ms', queue, ['setname'], [], Buffer.from(settings.name)));
    this.#log = log;
  }

  stop() {
    this.#stoppedAt = Math.min(this.#stoppedAt, performance.now());
  }

  /** @param {(job: Job) => Promise<Outcome>} execute */
  async run(execute) {
    const { queues, lease } = this.#settings;
    for (let started = false; this.#stoppedAt === Infinity;) {
      let job;
      try {
        job = await this.#session.reserve(queues, WAIT, lease);
        started = true;
        this.#failures = 0;
      } catch (error) {
        if (!started && !(error instanceof UnavailableError)) throw error;
        const refusal = this.#lockout(error);
        if (refusal) throw refusal;
        await this.#pause(error);
      }
      if (!job) continue;
      const done = new AbortController();
      void this.#keepLease(job, done.signal);
      const outcome = this.#stoppedAt === Infinity ? await execute(job) : 'requeue';
      done.abort();
      await this.#report(job, outcome);
    }
    this.#session.close();
  }

  /**
   * @param {Job} job
   * @param {AbortSignal} signal
   */
  async #keepLease(job, signal) {
    const { lease, config } = this.#settings;
    while (!signal.aborted) {
      try {
        if (this.#failures === 0) await sleep(timerDelay(lease / 3), null, { signal });
        const { status } = await this.#send(protocol.extend(protocol.storedJob(config.prefix, job), lease));
        this.#failures = 0;
        if (status !== 'HD') return this.#logJob(job, 'lease lost while running; the job may run again');
      } catch (error) {
        if (!signal.aborted) await this.#pause(error);
      }
    }
  }

  /**
   * @param {Job} job
   * @param {Outcome} outcome
   */
  async #report(job, outcome) {
    const { lease, backoff, config } = this.#settings;
    const stored = protocol.storedJob(config.prefix, job);
    const command = typeof outcome === 'string' ? protocol[outcome](stored) : protocol.fail(stored, outcome.reason, backoff, outcome.position);
    if (command.body) this.#logJob(job, `attempt ${job.attempt} failed: ${command.body}`);
    const finishedAt = performance.now();
    for (let doubt = ''; ; doubt = ', unless the outcome was recorded before the connection broke') {
      try {
        const { status } = await this.#send(command);
        this.#failures = 0;
        if (status !== 'HD') this.#logJob(job, `lease lost${doubt}; the job may run again`);
        return;
      } catch (error) {
        const invalid = error?.constructor === RefusedError; // its subclasses can be temporary, like a full disk
        const refusal = this.#lockout(error);
        if (refusal || invalid || performance.now() > Math.max(finishedAt, this.#stoppedAt) + lease * 1000) {
          this.#logJob(job, `cannot report the outcome; the job may run again when its lease expires: ${error}`);
          if (refusal) throw refusal;
          return;
        }
        await this.#pause(error);
      }
    }
  }

  /**
   * A silent host gets a third of the lease, which leaves time for the next one. The limit grows, in case every host is slow.
   * @param {protocol.Command} command
   */
  #send(command) {
    const { lease, config } = this.#settings;
    return this.#session.send(command, Math.min(config.timeout, Math.max(lease / 3, 1 + this.#failures)));
  }

  /**
   * Returns the error that ends the worker, if its credentials were refused, or a certificate at every host.
   * @param {unknown} error
   */
  #lockout(error) {
    if (error instanceof AuthenticationError || error instanceof PermissionError) return error;
    this.#untrusted = error instanceof ConnectError && error.untrusted ? Math.min(this.#untrusted, this.#failures) + 1 : 0;
    return this.#untrusted >= this.#settings.config.hosts.length ? new AuthenticationError(/** @type {Error} */ (error).message) : undefined;
  }

  /** @param {unknown} error */
  #pause(error) {
    if (this.#failures % 29 === 0) this.#log(`${error}; retrying`); // about every 10 s; a prime, so that each host appears
    return backOff(this.#failures++);
  }

  /**
   * @param {Job} job
   * @param {string} text
   */
  #logJob(job, text) {
    this.#log(`queue ${job.queue}, message ${job.id}: ${text}`);
  }
}

module.exports = { Consumer };
