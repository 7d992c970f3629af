// @ts-check
'use strict';
// Jobs that name their kind: the message that a producer writes, and the handler that runs each job by it.
const { UnknownKind } = require('./errors');
const { SET_LIMITS } = require('./limits');
const { refuseUnknown } = require('./options');
const { decodeParams, encodeParams } = require('./params');
const { seconds } = require('./seconds');

/**
 * @import * as api from '../index'
 * @typedef {Map<string, api.KindOptions<any>>} Declared by kind
 */

const NAME = /^[\w.:-]{1,100}$/;
// The rule by which the server, too, finds a body's kind.
const START = /^\s*\{\s*"kind"\s*:\s*"([\w.:-]{1,100})"\s*,\s*"params"\s*:/;
/** Bytes at the start of a body that are searched for job.kind. */
const HEAD = 256;
/** Seconds after its enqueue for which a job of an unknown kind waits for a newer worker. */
const DEPLOY = 3600;

/** @type {(body: Buffer) => string | undefined} */
const kindOf = (body) => START.exec(body.toString('latin1', 0, HEAD))?.[1];

/** @param {unknown} kind */
function checkName(kind) {
  if (typeof kind !== 'string' || !NAME.test(kind)) throw new TypeError('a kind must be 1 to 100 letters, digits and _.:-');
}

/** @type {(kind: string, options: api.KindOptions<any>) => void} */
function checkOptions(kind, { queue, group, groupLimit, key, unique, timeout, maxAttempts, ...rest }) {
  checkName(kind);
  refuseUnknown(rest, ` of the kind ${kind}`);
  if (queue != null && typeof queue !== 'string') throw new TypeError(`the queue of the kind ${kind} must be a string`);
  if ([group, key].some((derive) => derive != null && typeof derive !== 'function')) {
    throw new TypeError(`the group and key of the kind ${kind} must be functions of its params`);
  }
  if (groupLimit != null && !group) throw new TypeError(`the kind ${kind} has a groupLimit, so it needs a group`);
  if (unique && !key) throw new TypeError(`the kind ${kind} is unique, so it needs a key`);
  if (timeout != null) seconds(`the timeout of the kind ${kind}`, timeout, 0.001);
  if (maxAttempts != null && !(Number.isInteger(maxAttempts) && maxAttempts > 0)) {
    throw new RangeError(`maxAttempts of the kind ${kind} must be a positive integer`);
  }
}

/** @type {(kind: string, params: unknown) => string} */
function encode(kind, params) {
  checkName(kind);
  return `{"kind":"${kind}","params":${encodeParams(params)}}`;
}

/**
 * Returns the text of a derived group or key, which is empty if there is none. It refuses undefined, which a missing param yields.
 * @type {(kind: string, option: string, value: unknown) => string}
 */
function derivedName(kind, option, value) {
  if (typeof value === 'string' || Number.isSafeInteger(value) || typeof value === 'bigint') return String(value);
  throw new TypeError(`the ${option} of the kind ${kind}: expected an integer or a string, which is empty for none`);
}

/** @type {(declared: Declared, kind: string, params: unknown) => string} */
function keyOf(declared, kind, params) {
  const derive = declared.get(kind)?.key;
  if (!derive) throw new TypeError(`the kind ${kind} declares no key`);
  const key = derivedName(kind, 'key', derive(params));
  return key && `${kind}:${key}`;
}

/** @type {(declared: Declared, kind: string, params: unknown, options?: api.MessageOptions) => api.QueueMessage} */
function messageOf(declared, kind, params, options) {
  const { queue: ownQueue, group, groupLimit, key, unique } = declared.get(kind) ?? {};
  const queue = options?.queue ?? ownQueue;
  if (queue == null) throw new TypeError(`the kind ${kind} declares no queue, and the options name none`);

  /** @type {api.QueueMessage} */
  const message = { queue, body: encode(kind, params) };
  if (options) Object.assign(message, options, { ...message });

  const derivedGroup = group && message.group == null && derivedName(kind, 'group', group(params));
  if (derivedGroup) message.group = derivedGroup;
  if (groupLimit != null && message.group != null) {
    message.groupLimit ??= typeof groupLimit === 'function' ? groupLimit(params) : groupLimit;
  }

  const derivedKey = key && message.key == null && keyOf(declared, kind, params);
  if (derivedKey) message.key = derivedKey;
  if (unique && message.key != null) message.unique ??= true;
  return message;
}

/** @type {(kind: string, job: api.Job) => Error} */
function unknownKind(kind, job) {
  const message = `this worker has no handler for the kind ${kind}`;
  const age = (Date.now() - Number(job.enqueuedAt)) / 1000;
  return age < DEPLOY ? new UnknownKind(message, kind, Math.min(Math.max(age / 10, 2), 30)) : new Error(message);
}

/** @type {(declared: Declared, handlers: Record<string, (params: any, job: api.Job) => unknown>) => api.Handler} */
function routerOf(declared, handlers) {
  // A Map has no inherited entries, such as constructor. This one would also miss the methods of a class.
  const byKind = new Map(Object.entries(handlers));
  if (byKind.size === 0) throw new TypeError('a router needs a plain object with a function for each kind');
  for (const [kind, handler] of byKind) {
    checkName(kind);
    if (typeof handler !== 'function') throw new TypeError(`the handler for the kind ${kind} must be a function`);
  }

  return (job) => {
    const text = job.body.toString();
    const kind = START.exec(text)?.[1];
    if (!kind) throw new Error('the job has no kind: its body must have the form {"kind":"NAME","params":…}');

    const handler = byKind.get(kind);
    if (!handler) throw unknownKind(kind, job);

    const { timeout, maxAttempts } = declared.get(kind) ?? {};
    const final = job.attempt >= (maxAttempts ?? Infinity);
    if (final) Object.assign(job, { lastAttempt: true });
    if (final || timeout) Reflect.get(job, SET_LIMITS)?.({ timeout, final });
    return handler.call(handlers, decodeParams(kind, text), job);
  };
}

/** @type {typeof api.kinds} */
function kinds(declarations = {}) {
  /** @type {Declared} */
  const declared = new Map(Object.entries(declarations));
  for (const [kind, options] of declared) checkOptions(kind, options);

  return {
    message: (...[kind, params, options]) => messageOf(declared, kind, params, options),
    key: (kind, params) => keyOf(declared, kind, params),
    body(kind, params) {
      const options = declared.get(kind);
      if (options?.group || options?.key) throw new TypeError(`a body would lose the group and key of the kind ${kind}; use message`);
      return encode(kind, params);
    },
    router: (handlers) => routerOf(declared, handlers),
  };
}

module.exports = { kindOf, kinds };
