// @ts-check
'use strict';
const { UnavailableError } = require('./errors');
const { startTimeout } = require('./seconds');

/** @import { Session } from './session' */

/** With the session that all other commands share, a client has at most 64 connections. */
const SIZE = 63;

/** Lends sessions to reserve, whose wait would delay the commands behind it. */
class Pool {
  #create;
  #created = 0;
  /** @type {Session[]} */
  #idle = [];
  /** @type {Set<(session: Session) => void>} oldest first */
  #waiters = new Set();

  /** @param {() => Session} create */
  constructor(create) {
    this.#create = create;
  }

  /**
   * @param {number} timeout
   * @returns {Promise<Session>}
   */
  async take(timeout) {
    if (this.#idle.length === 0 && this.#created < SIZE) {
      this.#created++;
      return this.#create();
    }
    return this.#idle.pop() ?? new Promise((resolve, reject) => {
      const waiter = (/** @type {Session} */ session) => {
        cancel();
        resolve(session);
      };
      const cancel = startTimeout(timeout, () => {
        this.#waiters.delete(waiter);
        reject(new UnavailableError(`nothing was sent: ${SIZE} other calls of reserve are waiting; use another Client for more`));
      });
      this.#waiters.add(waiter);
    });
  }

  /** @param {Session} session */
  release(session) {
    const [waiter] = this.#waiters;
    if (this.#waiters.delete(waiter)) waiter(session);
    else this.#idle.push(session);
  }

  close() {
    for (const session of this.#idle) session.close();
  }
}

exports.Pool = Pool;
