// @ts-check
'use strict';
const { clearTimeout, setTimeout } = process.getBuiltinModule('node:timers'); // test runners fake the global ones
const { timerDelay } = require('./seconds');

/**
 * @import { Outcome } from './consumer'
 * @typedef {{timeout?: number, final?: boolean}} KindLimits final is set in the last attempt that the kind allows
 */

/**
 * The method of a worker's job to which a router passes its KindLimits. It is enumerable, so that it survives a wrapper
 * that copies the job, and is the same in every copy of the package.
 */
const SET_LIMITS = Symbol.for('qserver.setLimits');

/** The limits of one attempt: the worker's timeout, until a router names those of the job's kind. */
class Limits {
  #timeout;
  #final = false;
  /** @type {((timeout: number) => void) | undefined} */
  #expire;
  /** @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {number} [timeout] */
  constructor(timeout) {
    this.#timeout = timeout;
  }

  /** @param {(timeout: number) => void} expire */
  start(expire) {
    this.#expire = expire;
    this.set({ timeout: this.#timeout });
  }

  /** @param {KindLimits} limits */
  set({ timeout, final = false }) {
    this.#final ||= final;
    if (!timeout || !this.#expire) return;

    clearTimeout(this.#timer);
    this.#timer = setTimeout(this.#expire, timerDelay(timeout), timeout);
  }

  /**
   * Ends the attempt, and returns the outcome to report.
   * @param {Outcome} outcome
   * @returns {Outcome}
   */
  end(outcome) {
    clearTimeout(this.#timer);
    this.#expire = undefined;
    return this.#final && typeof outcome === 'object' && 'reason' in outcome ? { ...outcome, bury: true } : outcome;
  }
}

exports.Limits = Limits;
exports.SET_LIMITS = SET_LIMITS;
