// @ts-check
'use strict';
const { isGeneratorObject } = require('node:util').types;
const { describe } = require('./errors');

/**
 * Runs a job, including the promises that the handler returns in an array.
 * @param {import('../index').Handler} handler
 * @param {import('../index').Job} job from another thread or process, which turns its body into a plain Uint8Array
 * @returns {Promise<import('./consumer').Outcome>}
 */
async function runHandler(handler, job) {
  try {
    // The bodies of a batch share their memory. A handler that transferred it to a thread would empty the others.
    const body = Buffer.from(new Uint8Array(job.body).buffer);
    const result = await handler({ ...job, body });
    for (const part of await Promise.allSettled([result].flat())) {
      if (part.status === 'rejected') throw part.reason;
      if (isGeneratorObject(part.value)) throw new TypeError('the handler returned unfinished work: a generator');
    }
    return 'ack';
  } catch (error) {
    return { reason: describe(error) };
  }
}

module.exports = { runHandler };
