// @ts-check
'use strict';
const { isGeneratorObject } = require('node:util').types;
const { outcomeOf } = require('./errors');
const { hideContent } = require('./privacy');

/**
 * Runs a job, including the promises that the handler returns in an array.
 * @param {import('../index').Handler} handler
 * @param {import('../index').Job} job from another thread or process, which turns its body into a plain Uint8Array
 * @param {AbortController} controller of job.signal
 * @param {(error: unknown) => void} [onError] gets what the handler has thrown
 * @returns {Promise<import('./consumer').Outcome>}
 */
async function runHandler(handler, job, controller, onError) {
  try {
    // Bodies that arrive together share memory. A handler that transferred it to a thread would empty the others.
    const body = Buffer.from(new Uint8Array(job.body).buffer);

    /** @type {AbortSignal | undefined} */
    let signal;
    const result = await handler(withSignal(hideContent({ ...job, body }), () => (signal = controller.signal)));
    for (const part of await Promise.allSettled([result].flat())) {
      if (part.status === 'rejected') throw part.reason;
      if (isGeneratorObject(part.value)) throw new TypeError('the handler returned unfinished work: a generator');
    }
    return signal?.aborted ? 'requeue' : 'ack'; // a handler that has taken the signal may have returned early
  } catch (error) {
    onError?.(error);
    return outcomeOf(error);
  }
}

/**
 * Adds job.signal as a getter, because Node creates the signal on first use, which is slow. It is not enumerable, so
 * that the job can be serialized. A handler may replace it with a property of its own.
 * @param {import('../index').Job} job
 * @param {() => AbortSignal} get
 */
function withSignal(job, get) {
  return Object.defineProperty(job, 'signal', {
    configurable: true,
    get,
    set(value) {
      Object.defineProperty(this, 'signal', { value, configurable: true, enumerable: true, writable: true });
    },
  });
}

/** @typedef {keyof typeof ABORT_REASONS} AbortCause */
const ABORT_REASONS = { lost: 'the job was canceled, or has lost its lease', shutdown: 'the worker is shutting down' };

/**
 * @param {AbortController | undefined} controller of the running job, if there is one
 * @param {AbortCause} cause
 */
function abortJob(controller, cause) {
  controller?.abort(new DOMException(ABORT_REASONS[cause], 'AbortError'));
}

module.exports = { abortJob, runHandler };
