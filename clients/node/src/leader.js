// @ts-check
'use strict';

/**
 * @import { Server } from './servers'
 * @typedef {{server: Server, foundAt: number}} Leader the result of one search, which its identity stands for
 * @typedef {Server | 'retry' | 'nowhere'} SearchResult the leader, or whether a later search might find one
 * @typedef {(inUse: Server, signal: AbortSignal) => Promise<SearchResult>} Search never rejects
 */

/** Keeps short-lived programs, which would gain nothing, from paying for a search. */
const CALLS_BEFORE_SEARCH = 100;

// The first search and each move wait for a random time, so that many clients do not all connect at once.
const MAX_SEARCH_DELAY_MS = 2000;
const MAX_MOVE_DELAY_MS = 1000;

// The pause after a search that finds no leader doubles between these limits.
const MIN_PAUSE_MS = 1000;
const MAX_PAUSE_MS = 60_000;

/**
 * Decides when to search for the leader of a cluster, and holds the result. Calls prefer the leader, because a follower
 * has to relay each command. All sessions of a client or worker share one finder.
 */
class LeaderFinder {
  /** @type {Leader | undefined} */
  leader;
  #search;
  /** Successful round trips since the start, a failure, or a search that must be repeated. */
  #calls = 0;
  #pause = 0;
  #pausedUntil = 0;
  /** @type {(() => void) | undefined} ends the scheduled or running search */
  #cancel;

  /** @param {Search} search */
  constructor(search) {
    this.#search = search;
  }

  /**
   * Counts a successful round trip, and schedules a search if one is due.
   * @param {Server} server
   */
  noteSuccess(server) {
    if (++this.#calls === CALLS_BEFORE_SEARCH) this.#schedule(server);
  }

  /**
   * Forgets the leader and the counts, and ends the search. Every failure of a call's connection must cause this,
   * because a change of leader shows only in that it closes all connections, also those to followers.
   */
  reset() {
    this.#cancel?.();
    this.#cancel = undefined;
    this.leader = undefined;
    this.#calls = 0;
    this.#pause = 0;
  }

  /**
   * Returns a function that reports whether a connection should now give way to one to the leader. A connection that is
   * opened in spite of a known leader stays, because its successor would fare no better.
   * @param {Server} server of a connection that is about to be opened
   * @returns {() => boolean}
   */
  planMove(server) {
    const known = this.leader;
    const delay = Math.random() * MAX_MOVE_DELAY_MS;

    return () => {
      const { leader } = this;
      if (!leader || leader === known || leader.server.endpoint === server.endpoint) return false;
      return performance.now() >= leader.foundAt + delay;
    };
  }

  /** @param {Server} inUse */
  #schedule(inUse) {
    const restOfPause = Math.max(0, this.#pausedUntil - performance.now());
    const delay = this.#pause > 0 ? restOfPause : Math.random() * MAX_SEARCH_DELAY_MS;

    const controller = new AbortController();
    const timer = setTimeout(() => this.#run(inUse, controller.signal), delay).unref();
    this.#cancel = () => {
      clearTimeout(timer);
      controller.abort();
    };
  }

  /**
   * @param {Server} inUse
   * @param {AbortSignal} signal
   */
  async #run(inUse, signal) {
    const result = await this.#search(inUse, signal);
    if (signal.aborted) return; // the leader may have changed since it answered
    this.#cancel = undefined;

    if (result === 'retry') {
      this.#pause = Math.min(Math.max(2 * this.#pause, MIN_PAUSE_MS), MAX_PAUSE_MS);
      this.#pausedUntil = performance.now() + this.#pause;
      this.#calls = 0;
    } else if (result !== 'nowhere') {
      this.leader = { server: result, foundAt: performance.now() };
    }
  }
}

module.exports = { LeaderFinder };
