// @ts-check
'use strict';
const { isGeneratorObject } = process.getBuiltinModule('node:util').types;
const { outcomeOf } = require('./errors');
const { SET_LIMITS } = require('./limits');
const { hideContent } = require('./privacy');

/** @import { Limits } from './limits' */

/** Seconds that a function may take to end after its timeout. */
const GRACE = 5;

/**
 * Runs a job in this process. A function cannot be killed, so a timeout aborts its signal, and later abandons it.
 * @param {import('../index').Handler} handler
 * @param {import('../index').Job} job
 * @param {AbortController} controller of job.signal
 * @param {Limits} limits which the caller ends
 * @param {(error: unknown) => void} onError gets the cause of a failure, and nothing from an abandoned function
 * @returns {Promise<import('./consumer').Outcome>}
 */
function runFunction(handler, job, controller, limits, onError) {
  return new Promise((resolve) => {
    /** @type {import('./consumer').Outcome | undefined} */
    let timedOut;
    limits.start((timeout) => {
      if (timedOut) return resolve(timedOut);

      const error = new DOMException(`the job timed out after ${timeout} s`, 'TimeoutError');
      timedOut = { reason: String(error) };
      onError(error);
      limits.set({ timeout: GRACE });
      controller.abort(error);
    });

    runHandler(handler, job, controller, (own) => timedOut || limits.set(own), (error) => timedOut || onError(error))
      .then((outcome) => resolve(timedOut ?? outcome));
  });
}

/**
 * Runs a job, including the promises that the handler returns in an array.
 * @param {import('../index').Handler} handler
 * @param {import('../index').Job} job from another thread or process, which turns its body into a plain Uint8Array
 * @param {AbortController} controller of job.signal
 * @param {Limits['set']} setLimits gets the limits of the job's kind
 * @param {(error: unknown) => void} [onError] gets what the handler has thrown
 * @returns {Promise<import('./consumer').Outcome>}
 */
async function runHandler(handler, job, controller, setLimits, onError) {
  try {
    // Bodies that arrive together share memory. A handler that transferred it to a thread would empty the others.
    const body = Buffer.from(new Uint8Array(job.body).buffer);

    /** @type {AbortSignal | undefined} */
    let signal;
    const copy = { [SET_LIMITS]: setLimits, ...job, body }; // V8 is slow to extend a copy that starts with a spread
    const result = await handler(withSignal(hideContent(copy), () => (signal = controller.signal)));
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

module.exports = { abortJob, runFunction, runHandler };
