// @ts-check
'use strict';
// Keeps bodies, errors and passwords out of logs and the process list.
const { inspect } = process.getBuiltinModule('node:util');
const { SET_LIMITS } = require('./limits');

const LOGIN = /^((?:--[\w-]+=)?(?:[\w+]+:\/\/)?[^:/@]*:)([^/?]+)(?=@)/;

/** @param {unknown} content */
function sizeOf(content) {
  return typeof content === 'string' || content instanceof Uint8Array ? `<${Buffer.byteLength(content)} bytes>` : content;
}

/** @this {import('../index').Job} */
function toJSON() {
  const shown = { ...this, body: sizeOf(this.body), error: sizeOf(this.error) };
  Reflect.deleteProperty(shown, SET_LIMITS);
  return shown;
}

/** @this {import('../index').Job} */
function inspectJob() {
  const unquoted = (/** @type {unknown} */ size) => (typeof size === 'string' ? { [inspect.custom]: () => size } : size);
  const shown = toJSON.call(this);
  return { ...shown, body: unquoted(shown.body), error: unquoted(shown.error) };
}

/**
 * Makes console.log and JSON loggers show only the size of the job's body and error.
 * @param {import('../index').Job} job
 */
function hideContent(job) {
  Object.defineProperty(job, 'toJSON', { value: toJSON, configurable: true, writable: true });
  return Object.defineProperty(job, inspect.custom, { value: inspectJob });
}

/** Replaces the password of a URL on the command line with asterisks, in process.argv and in what ps shows. */
function maskArguments() {
  if (!process.argv.some((word) => LOGIN.test(word))) return;
  process.argv = process.argv.map((word) => word.replace(LOGIN, (_, user, password) => user + '*'.repeat(password.length)));
  process.title = ['qserver-worker', ...process.argv.slice(2)].join(' ');
}

module.exports = { hideContent, maskArguments };
