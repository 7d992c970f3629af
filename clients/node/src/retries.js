// @ts-check
'use strict';
const { AuthenticationError, PermissionError } = require('./errors');
const { Round } = require('./servers');
const { backOff } = require('./session');

/** Milliseconds for which a kind of message is not logged again. */
const LOG_PAUSE = 5000;

/** @type {Set<string>} Each worker has its own thread, so its slots share this, and log a common error once. */
const recentlyLogged = new Set();

/**
 * Reports whether a message of this kind should be logged, and if so, suppresses the next ones for a while.
 * @param {string} kind
 */
function isFirstLately(kind, pause = LOG_PAUSE) {
  if (recentlyLogged.has(kind)) return false;

  recentlyLogged.add(kind);
  setTimeout(() => recentlyLogged.delete(kind), pause).unref();
  return true;
}

/** The state of a loop that repeats commands until one succeeds: which servers have failed, and how long to pause. */
class Retries {
  /** The failures since the last success. */
  failures = 0;
  #hosts;
  #round;
  #log;

  /**
   * @param {import('./servers').Host[]} hosts
   * @param {(message: string) => void} log
   */
  constructor(hosts, log) {
    this.#hosts = hosts;
    this.#round = new Round(hosts);
    this.#log = log;
  }

  /** Returns the round for the next try. */
  openRound() {
    if (this.#round.over) this.#round = new Round(this.#hosts);
    return this.#round;
  }

  succeeded() {
    this.failures = 0;
    if (!this.#round.unused) this.#round = new Round(this.#hosts);
  }

  /**
   * Returns the error that ends the worker, if it lacks a permission, or every host refused its login or a certificate.
   * A server that is too old or is not qserver ends it only at the start, when that points to a wrong setting.
   * @param {unknown} error
   */
  lockout(error, { starting = false } = {}) {
    if (error instanceof AuthenticationError || error instanceof PermissionError) return error;
    if (this.#round.untrusted) return new AuthenticationError(this.#round.error?.message);

    const refusal = this.#round.lockout();
    return starting || refusal instanceof AuthenticationError ? refusal : undefined;
  }

  /**
   * Counts a failure, and waits until the next try is due.
   * @param {unknown} error
   */
  pause(error) {
    const isDue = this.failures % 29 === 0; // about every 10 s; a prime, so that each host appears
    if (isDue && isFirstLately(String(error))) this.#log(`${error}; retrying`);

    return backOff(this.failures++);
  }
}

exports.Retries = Retries;
exports.isFirstLately = isFirstLately;
