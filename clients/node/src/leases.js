// @ts-check
'use strict';
const { timerDelay } = require('./seconds');

/**
 * @import { Connection } from './connection'
 * @typedef {{jobs: number, longestLease: number}} Holder describes the jobs that one connection has reserved
 */

/** Bounds the memory for jobs that the application lets expire, or settles through another client. */
const MAX_JOBS = 1 << 14;

/**
 * Keeps a connection that has moved to the leader open until the jobs that it reserved have ended. Otherwise the server
 * would show their worker as gone. A client sends acks on another connection, so the tracker goes by their receipts.
 */
class LeaseTracker {
  /** @type {WeakMap<Connection, Holder>} */
  #byConnection = new WeakMap();
  /** @type {Map<string, Holder>} */
  #byReceipt = new Map();
  /** @type {Map<Holder, {connection: Connection, timer: NodeJS.Timeout}>} open, but no longer used */
  #retired = new Map();

  /**
   * Records that a connection has reserved a job.
   * @param {Connection} connection
   * @param {string} receipt
   * @param {number} lease
   */
  add(connection, receipt, lease) {
    let holder = this.#byConnection.get(connection);
    if (!holder) {
      holder = { jobs: 0, longestLease: 0 };
      this.#byConnection.set(connection, holder);
    }

    // The holders of forgotten jobs never become empty, and therefore wait for their longest lease.
    if (this.#byReceipt.size === MAX_JOBS) this.#byReceipt.clear();

    this.#byReceipt.set(receipt, holder);
    holder.jobs++;
    this.extend(receipt, lease);
  }

  /**
   * Records that a job has a lease that starts now.
   * @param {string} receipt
   * @param {number} lease
   */
  extend(receipt, lease) {
    const holder = this.#byReceipt.get(receipt);
    if (!holder) return;
    holder.longestLease = Math.max(holder.longestLease, Math.ceil(lease));

    const retired = this.#retired.get(holder);
    if (retired) this.retire(retired.connection); // restarts the timer
  }

  /**
   * Records that a job's reservation has ended. It closes a retired connection whose last job that was.
   * @param {string} receipt
   */
  remove(receipt) {
    const holder = this.#byReceipt.get(receipt);
    if (!holder) return;

    this.#byReceipt.delete(receipt);
    if (--holder.jobs === 0) this.#closeRetired(holder);
  }

  /**
   * Takes over a connection, and closes it as soon as it holds no job, or when all its leases must have expired.
   * @param {Connection} connection
   */
  retire(connection) {
    const holder = this.#byConnection.get(connection);
    if (!holder?.jobs) {
      connection.close();
      return;
    }

    clearTimeout(this.#retired.get(holder)?.timer);
    const timer = setTimeout(() => this.#closeRetired(holder), timerDelay(holder.longestLease)).unref();
    this.#retired.set(holder, { connection, timer });
  }

  /** Closes the retired connections. */
  close() {
    for (const holder of this.#retired.keys()) this.#closeRetired(holder);
  }

  /** @param {Holder} holder */
  #closeRetired(holder) {
    const retired = this.#retired.get(holder);
    if (!retired) return;

    this.#retired.delete(holder);
    clearTimeout(retired.timer);
    retired.connection.close();
  }
}

module.exports = { LeaseTracker };
