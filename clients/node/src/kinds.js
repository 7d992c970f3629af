// @ts-check
'use strict';
// Jobs that name their kind: the body that a producer writes, and the handler that runs each job by it.

const NAME = /^[\w.:-]{1,100}$/;
// The rule by which the server, too, finds a body's kind.
const START = /^\s*\{\s*"kind"\s*:\s*"([\w.:-]{1,100})"\s*,\s*"params"\s*:/;

/** @param {unknown} kind */
function checkName(kind) {
  if (typeof kind !== 'string' || !NAME.test(kind)) throw new TypeError('a kind must be 1 to 100 letters, digits and _.:-');
}

/**
 * @param {string} kind
 * @param {unknown} params
 */
function body(kind, params) {
  checkName(kind);
  return `{"kind":"${kind}","params":${JSON.stringify(params) ?? 'null'}}`;
}

/**
 * @param {string} kind
 * @param {string} text
 */
function decodeParams(kind, text) {
  try {
    return JSON.parse(text).params;
  } catch {
    // The SyntaxError quotes the body, which may be private, so it is not even the cause.
    throw new Error(`cannot decode a job of the kind ${kind}: invalid JSON`);
  }
}

/**
 * @param {Record<string, (params: any, job: import('../index').Job) => unknown>} handlers
 * @returns {import('../index').Handler}
 */
function router(handlers) {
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
    if (!handler) throw new Error(`this worker has no handler for the kind ${kind}`);
    return handler.call(handlers, decodeParams(kind, text), job);
  };
}

/** @type {typeof import('../index').kinds} */
const kinds = () => ({ body, router });

module.exports = { kinds };
