// @ts-check
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const { AuthenticationError, PermissionError, RefusedError, UnavailableError } = require('./errors');
const protocol = require('./protocol');
const { timerDelay } = require('./seconds');
const { Host, Round } = require('./servers');
const { Session, backOff } = require('./session');

/**
 * @import { Job, Position } from '../index'
 * @typedef {{config: import('./url').Config, queues: string[], concurrency: number, lease: number, backoff?: number, name: string,
 *   processToken?: string}} Settings
 * @typedef {'ack' | 'requeue' | 'abandon' | {reason: string, position?: Position}} Outcome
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
  #hosts;
  #round;
  #expiry;

  /**
   * @param {Settings} settings
   * @param {import('./leader').LeaderFinder} finder
   * @param {(message: string) => void} log
   * @param {BigInt64Array} expiry receives the process.hrtime by which the current job's lease has ended
   */
  constructor(settings, finder, log, expiry) {
    this.#expiry = expiry;
    this.#hosts = settings.config.hosts.map((address) => new Host(address));
    this.#round = new Round(this.#hosts);
    this.#settings = settings;
    const queue = protocol.storedName(settings.config.prefix, settings.queues[0]);
    const greeting = protocol.command('ms', queue, ['setname'], [], Buffer.from(settings.name));
    this.#session = new Session(settings.config, this.#hosts, finder, greeting);
    this.#log = log;
  }

  stop() {
    this.#stoppedAt = Math.min(this.#stoppedAt, performance.now());
  }

  /** @param {(job: Job) => Promise<Outcome>} execute */
  async run(execute) {
    const { queues, lease, processToken } = this.#settings;
    for (let started = false; this.#stoppedAt === Infinity;) {
      // A consumer moves to the leader only here, where it holds no job.
      this.#session.closeIfDueToMove();

      let job;
      try {
        job = await this.#session.reserve(this.#openRound(), queues, WAIT, lease, processToken);
        started = true;
        this.#succeeded();
      } catch (error) {
        if (!started && !(error instanceof UnavailableError)) throw error;
        const refusal = this.#lockout(error);
        if (refusal) throw refusal;
        await this.#pause(error);
      }

      while (job) {
        const letGo = this.#hold(job);
        const outcome = this.#stoppedAt === Infinity ? await execute(job) : 'requeue';
        letGo();
        job = await this.#conclude(job, outcome);
      }
    }
    this.#session.close();
  }

  /**
   * Acts on a job's outcome, and returns the next job if it has reserved one.
   * @param {Job} job
   * @param {Outcome} outcome
   */
  async #conclude(job, outcome) {
    // An abandoned get may cost a job an attempt, so none goes with an ack that #send ends before the URL's timeout.
    const { lease, config } = this.#settings;
    const patient = lease / 3 >= config.timeout;
    const wantsNext = this.#stoppedAt === Infinity && this.#failures === 0 && !this.#session.dueToMove;
    if (outcome === 'ack' && wantsNext && patient) return this.#ackAndReserve(job);

    if (outcome === 'abandon') this.stop();
    else await this.#report(job, outcome);
    return null;
  }

  /**
   * Acks a job and, in the same round trip, reserves the next if one is ready. If only the get fails, the next get
   * finds out why.
   * @param {Job} job
   */
  async #ackAndReserve(job) {
    const { queues, lease, processToken, config } = this.#settings;
    const acking = this.#send({ ...protocol.ack(protocol.storedJob(config.prefix, job)), keepOpen: true });
    const reserving = this.#session.reserve(this.#openRound(), queues, 0, lease, processToken);
    const [ack, get] = await Promise.allSettled([acking, reserving]);

    let next = get.status === 'fulfilled' ? get.value : null;
    if (next && ack.status === 'rejected') { // its lease could expire while the ack is retried
      await this.#report(next, 'requeue');
      next = null;
    }

    await this.#report(job, 'ack', acking);
    return next;
  }

  /**
   * Keeps a job's lease until the returned function is called. Most jobs end before the first extension, and so avoid
   * the cost of an abort, which builds errors with stack traces.
   * @param {Job} job
   */
  #hold(job) {
    const { lease } = this.#settings;
    this.#leaseEndsIn(lease);

    /** @type {AbortController | undefined} */
    let keeper;
    const timer = setTimeout(() => {
      keeper = new AbortController();
      void this.#keepLease(job, keeper.signal);
    }, timerDelay(lease / 3));

    return () => {
      clearTimeout(timer);
      keeper?.abort();
    };
  }

  /**
   * Extends a job's lease now, and then after each third of it.
   * @param {Job} job
   * @param {AbortSignal} signal
   */
  async #keepLease(job, signal) {
    const { lease, config } = this.#settings;
    while (!signal.aborted) {
      try {
        const { status } = await this.#send(protocol.extend(protocol.storedJob(config.prefix, job), lease));
        this.#succeeded();
        if (!signal.aborted) this.#leaseEndsIn(status === 'HD' ? lease : 0);
        if (status !== 'HD') return this.#logJob(job, 'lease lost while running; the job may run again');
        await sleep(timerDelay(lease / 3), null, { signal });
      } catch (error) {
        if (!signal.aborted) await this.#pause(error);
      }
    }
  }

  /**
   * @param {Job} job
   * @param {Exclude<Outcome, 'abandon'>} outcome
   * @param {Promise<protocol.Response>} [sent] the first try, if the caller has made it
   */
  async #report(job, outcome, sent) {
    const { lease, backoff, config } = this.#settings;
    const stored = protocol.storedJob(config.prefix, job);
    const command = typeof outcome === 'string' ? protocol[outcome](stored) : protocol.fail(stored, outcome.reason, backoff, outcome.position);
    if (command.body) this.#logJob(job, `attempt ${job.attempt} failed: ${command.body}`);
    const finishedAt = performance.now();
    for (let doubt = ''; ; doubt = ', unless the outcome was recorded before the connection broke') {
      try {
        const { status } = await (sent ?? this.#send(command));
        this.#succeeded();
        if (status !== 'HD') this.#logJob(job, `lease lost${doubt}; the job may run again`);
        return;
      } catch (error) {
        sent = undefined;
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
    return this.#session.send(this.#openRound(), command, Math.min(config.timeout, Math.max(lease / 3, 1 + this.#failures)));
  }

  /** @param {number} duration is rounded up, like an extension */
  #leaseEndsIn(duration) {
    Atomics.store(this.#expiry, 0, process.hrtime.bigint() + BigInt(Math.ceil(duration) * 1e9));
  }

  #openRound() {
    if (this.#round.over) this.#round = new Round(this.#hosts);
    return this.#round;
  }

  #succeeded() {
    this.#session.noteSuccess();
    this.#failures = 0;
    this.#round = new Round(this.#hosts);
  }

  /**
   * Returns the error that ends the worker, if its credentials were refused, or a certificate at every host.
   * @param {unknown} error
   */
  #lockout(error) {
    if (error instanceof AuthenticationError || error instanceof PermissionError) return error;
    return this.#round.untrusted ? new AuthenticationError(this.#round.error?.message) : undefined;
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
