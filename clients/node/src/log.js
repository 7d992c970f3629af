// @ts-check
'use strict';
const { isError } = require('./errors');

/**
 * @import { WorkerOptions } from '../index'
 * @typedef {object} Log
 * @property {(text: string) => void} [info] is missing if nobody wants the start line
 * @property {(text: string, subject?: import('./consumer').Subject, thrown?: unknown) => void} warn
 */

/**
 * Rebuilds an error from a failure's reason, if another process has thrown it, or the thrown value was no Error.
 * @param {string} reason
 */
function errorOf(reason) {
  const [, name = 'Error', message] = /^(?:(\w+): )?(.*?)(?=\n {4}at |$)/s.exec(reason) ?? [];
  return Object.assign(new Error(message), { name, stack: reason });
}

/** @type {(options: Pick<WorkerOptions, 'log' | 'info' | 'logger'>) => Log} */
function logOf({ log, info, logger }) {
  if (!logger) {
    const write = log ?? console.error;
    return {
      info: info ?? (log ? undefined : write), // whoever sets log expects nothing on standard error
      warn(text, subject) {
        if (!subject) return write(text);
        const { queue, id, kind, reason } = subject;
        write(`queue ${queue}, message ${id}${kind ? ` (${kind})` : ''}: ${text}${reason === undefined ? '' : `: ${reason}`}`);
      },
    };
  }

  if (log || info) throw new TypeError('logger replaces log and info');
  if (typeof logger.info !== 'function' || typeof logger.warn !== 'function') throw new TypeError('logger needs the methods info and warn');
  return {
    info: (text) => logger.info({}, text),
    warn(text, subject, thrown) {
      const { reason, ...fields } = subject ?? {};
      logger.warn(reason === undefined ? fields : { ...fields, err: isError(thrown) ? thrown : errorOf(reason) }, text);
    },
  };
}

module.exports = { logOf };
