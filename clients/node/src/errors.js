// @ts-check
'use strict';
const { inspect, types } = process.getBuiltinModule('node:util');

/** The server's limit, in seconds. */
const MAX_DELAY = 10 * 365 * 86400;
const MAX_CAUSES = 100;
/** Marks the errors that choose an outcome. Unlike a class, it is the same in every copy of the package. */
const OUTCOME = Symbol.for('qserver.outcome');

/** @type {(error: Error) => string} a minifier renames classes, but not exports */
const className = (error) => (
  Object.entries(module.exports).find(([, Type]) => Type === error.constructor)?.[0] ?? error.constructor.name);

class QserverError extends Error {
  name = className(this);
}
class UnavailableError extends QserverError {}
/** A connection failed before the caller's command was written to it. Callers get a plain UnavailableError. */
class ConnectError extends UnavailableError {
  /** Whether one side rejected the other's certificate. */
  untrusted = false;
  /** @type {RefusedError | undefined} is set if this server has refused the login, is too old or is not qserver */
  refusal;
  /** Whether something accepted the connection. */
  reached = false;
  /** Whether a step other than the login or the greeting timed out. */
  slow = false;
}
/** The server has not run the command, because it knows no leader. Callers get a plain UnavailableError. */
class NoLeaderError extends UnavailableError {}
class RefusedError extends QserverError {}
class NotStoredError extends RefusedError {}
class TooLargeError extends RefusedError {}
class PermissionError extends RefusedError {}
class AuthenticationError extends RefusedError {}
class BatchExistsError extends RefusedError {}
class NoBatchError extends RefusedError {}
class BatchAbortedError extends RefusedError {}

class PermanentError extends Error {
  name = className(this);

  get [OUTCOME]() {
    return 'bury';
  }
}

/** @type {(delay: number) => boolean} without a delay, the job would stay at the front of its queue */
const isDelay = (delay) => Number.isFinite(delay) && delay > 0 && delay <= MAX_DELAY;

class RetryLater extends Error {
  name = className(this);

  /** @param {number} delay */
  constructor(delay) {
    if (!isDelay(delay)) {
      throw new RangeError(`RetryLater: delay must be a number of seconds, above 0 and up to ten years, not ${inspect(delay)}`);
    }

    super(`retry in ${delay} s`);
    this.delay = delay;
  }

  get [OUTCOME]() {
    return 'delay';
  }
}

/** A router's job waits for a newer worker. As a RetryLater, it is no failure to the application's wrappers either. */
class UnknownKind extends RetryLater {
  /**
   * @param {string} message
   * @param {string} kind
   * @param {number} delay
   */
  constructor(message, kind, delay) {
    super(delay);
    this.message = message;
    this.unknownKind = kind;
  }
}

const NEEDS_UPGRADE = 'the server is too old for this request: upgrade it to 2.0, as docs/upgrading.md describes';

/**
 * Reports whether the command that failed with an UnavailableError certainly changed nothing.
 * @param {Error} error
 */
const hadNoEffect = (error) => (
  error instanceof ConnectError || error instanceof NoLeaderError || /: SERVER_ERROR read-only/.test(error.message));

/**
 * A finished or canceled batch would also refuse a first try that arrives late, and would accept a duplicate.
 * @param {unknown} error
 * @returns {error is RefusedError}
 */
const concernsOneTry = (error) => error instanceof RefusedError && !(error instanceof NoBatchError || error instanceof BatchAbortedError);

/** @param {Error} cause a refusal that follows a try without a response */
const outcomeUnknown = (cause) => new UnavailableError(`outcome unknown: a reply was lost, and the next try failed: ${cause.message}`, { cause });

/** @param {string} line an error response of the server */
function responseError(line) {
  if (/^CLIENT_ERROR (unauthenticated|bad authentication)/.test(line)) return new AuthenticationError(`the user name or password is wrong or missing (${line})`);
  if (line.includes('flush_all not allowed')) return new PermissionError('a purge requires -allow-flush-all or, on a server with users, the maintain permission');
  if (line.startsWith('CLIENT_ERROR unknown queue option')) return new RefusedError(`${line}; ${NEEDS_UPGRADE}`);
  if (line.startsWith('CLIENT_ERROR no such batch')) return new NoBatchError(line);
  if (line.startsWith('CLIENT_ERROR batch aborted')) return new BatchAbortedError(line);
  if (line === 'ERROR') return new RefusedError('the server is not qserver; a cache such as memcached would lose the jobs');
  if (/^CLIENT_ERROR .*(batch canceled in part|lacks the right|not allowed|allow-flush-all)/.test(line)) return new PermissionError(line);
  if (line.startsWith('SERVER_ERROR object too large')) return new TooLargeError(line);
  if (line.startsWith('SERVER_ERROR out of memory')) return new NotStoredError(line);
  return line.startsWith('SERVER_ERROR') ? new UnavailableError(line) : new RefusedError(line);
}

/**
 * Under Jest, the errors of Node's own modules come from another realm, and so are no instances of Error.
 * @param {unknown} value
 * @returns {value is Error}
 */
const isError = (value) => value instanceof Error || types.isNativeError(value);

/**
 * Formats a thrown value as "Class: message", followed by its stack frames, and then its causes in the same way. Other
 * properties are left out: those of HTTP errors often hold credentials.
 * @param {unknown} thrown
 */
function describe(thrown) {
  if (!isError(thrown)) return typeof thrown === 'string' ? thrown : inspect(thrown);

  /** @type {string[]} */
  const lines = [];
  const errors = new Set([thrown]); // it grows in the loop, and ends a cycle of causes
  for (const error of errors) {
    const name = error.name === 'Error' ? error.constructor.name : error.name;
    const frames = (String(error.stack).match(/^ {4}at .*/gm) ?? []).filter((frame) => !lines.includes(frame));
    lines.push(`${error === thrown ? '' : 'Caused by '}${name}: ${error.message}`, ...frames);

    for (const cause of [error.cause, error instanceof AggregateError && error.errors].flat()) {
      if (isError(cause) && errors.size <= MAX_CAUSES) errors.add(cause);
    }
  }
  return lines.join('\n');
}

/**
 * Returns the outcome of a job whose handler has thrown this value.
 * @param {any} error
 * @returns {import('./consumer').Outcome}
 */
function outcomeOf(error) {
  // A subclass can overwrite the delay. Less than a millisecond would be rounded to none.
  if (error?.[OUTCOME] === 'delay' && isDelay(error.delay)) return { delay: Math.max(error.delay, 0.001), unknownKind: error.unknownKind };
  if (error?.[OUTCOME] !== 'bury') return { reason: describe(error) };
  return { reason: describe(!error.message && isError(error.cause) ? error.cause : error), bury: true };
}

module.exports = {
  QserverError, UnavailableError, ConnectError, NoLeaderError, RefusedError, NotStoredError, TooLargeError, PermissionError,
  AuthenticationError, BatchExistsError, NoBatchError, BatchAbortedError, PermanentError, RetryLater, UnknownKind,
  MAX_DELAY, concernsOneTry, hadNoEffect, isError, outcomeUnknown, responseError, describe, outcomeOf,
};
