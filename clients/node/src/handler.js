// @ts-check
'use strict';
const { isGeneratorObject } = require('node:util').types;
const { describe } = require('./errors');

/**
 * Runs a job, including the promises that the handler returns in an array.
 * @param {import('../index').Handler} handler
 * @param {import('../index').Job} job from another thread or process, which turns its body into a plain Uint8Array
 * @param {AbortController} controller of job.signal
 * @returns {Promise<import('./consumer').Outcome>}
 */
async function runHandler(handler, job, controller) {
  try {
    // Bodies that arrive together share memory. A handler that transferred it to a thread would empty the others.
    const body = Buffer.from(new Uint8Array(job.body).buffer);

    // Node creates the signal on first use, which is slow. It is not enumerable, so that the job can be serialized.
    const result = await handler(Object.defineProperty({ ...job, body }, 'signal', { get: () => controller.signal }));
    for (const part of await Promise.allSettled([result].flat())) {
      if (part.status === 'rejected') throw part.reason;
      if (isGeneratorObject(part.value)) throw new TypeError('the handler returned unfinished work: a generator');
    }
    return 'ack';
  } catch (error) {
    return { reason: describe(error) };
  }
}

/** @param {AbortController} [controller] of the running job, if there is one */
function signalLoss(controller) {
  controller?.abort(new DOMException('the job was canceled, or has lost its lease', 'AbortError'));
}

module.exports = { runHandler, signalLoss };
