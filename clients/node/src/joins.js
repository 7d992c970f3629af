// @ts-check
'use strict';

/**
 * A client's unfinished enqueues, by batch. The order on the connection does not keep a close behind them, because
 * later chunks and resends are written after it.
 */
class Joins {
  /** @type {Map<string, Set<Promise<unknown>>>} */
  #byBatch = new Map();

  /**
   * @template T
   * @param {string} batch
   * @param {Promise<T>} enqueue
   */
  track(batch, enqueue) {
    const enqueues = this.#byBatch.get(batch) ?? new Set();
    this.#byBatch.set(batch, enqueues.add(enqueue));

    return enqueue.finally(() => {
      enqueues.delete(enqueue);
      if (enqueues.size === 0) this.#byBatch.delete(batch);
    });
  }

  /**
   * Waits for the enqueues that have started so far, and returns their errors.
   * @param {string} batch
   * @returns {Promise<unknown[]>}
   */
  async settle(batch) {
    const results = await Promise.allSettled(this.#byBatch.get(batch) ?? []);
    return results.flatMap((result) => (result.status === 'rejected' ? [result.reason] : []));
  }
}

exports.Joins = Joins;
