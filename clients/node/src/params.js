// @ts-check
'use strict';
// The JSON of a kind's params. A value arrives as the handler's type describes it, or else the producer or the job fails.

/** Deeper values take the slow path, which detects cycles. */
const MAX_DEPTH = 64;

/** TypeScript does not declare this part of the standard yet. */
const { rawJSON } = /** @type {JSON & {rawJSON(text: string): object}} */ (JSON);

/**
 * Reports whether a value needs neither a replacer nor a reviver, which make JSON several times slower.
 * @param {any} value
 * @returns {boolean}
 */
function isPlain(value, depth = 0) {
  if (typeof value === 'number') return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  if (typeof value !== 'object') return typeof value === 'string' || typeof value === 'boolean';
  if (value === null) return true;
  if (depth > MAX_DEPTH || value.toJSON) return false;

  if (Array.isArray(value)) {
    for (const item of value) if (!isPlain(item, depth + 1)) return false;
    return true;
  }
  for (const name in value) if (value[name] !== undefined && !isPlain(value[name], depth + 1)) return false;
  return value.constructor === Object;
}

/**
 * Reports whether JSON text is an integer that a number would change, in value or in print.
 * @param {string} text
 */
function needsBigInt(text) {
  return /^-?\d{16,}$/.test(text) && (String(Number(text)) !== text || BigInt(Number(text)) !== BigInt(text));
}

/**
 * @this {Record<string, unknown>}
 * @param {string} name
 * @param {unknown} value the result of toJSON, if the original has that method
 */
function replace(name, value) {
  /** @param {unknown} what */
  const refuse = (what) => {
    throw new TypeError(`cannot encode ${name ? `the param ${name}` : 'the params'}: JSON has no ${what}`);
  };
  const typeOf = (/** @type {unknown} */ object) => Object.prototype.toString.call(object).slice(8, -1);

  switch (typeof value) {
    case 'bigint':
      return rawJSON(String(value));
    case 'number':
      if (!Number.isFinite(value)) refuse(value);
      return needsBigInt(String(value)) ? rawJSON(value.toExponential()) : value; // an exponent keeps it a number
    case 'object':
      if (value === null) return typeOf(this[name]) === 'Date' ? refuse('invalid Date') : value;
      return Array.isArray(value) || typeOf(value) === 'Object' ? value : refuse(typeOf(value));
    case 'symbol':
      return refuse('symbol');
    case 'undefined':
    case 'function': // an object omits these, but an array would hold null
      return Array.isArray(this) ? refuse(`${typeof value} in an array`) : value;
    default:
      return value;
  }
}

/** @type {(name: string, value: unknown, context?: {source: string}) => unknown} */
function revive(name, value, context) {
  if (typeof value !== 'number' || !context) return value;
  if (needsBigInt(context.source)) return BigInt(context.source);
  if (!Number.isFinite(value)) throw new RangeError();
  return value;
}

/** @type {(params: unknown) => string} */
const encodeParams = (params) => (isPlain(params) ? JSON.stringify(params) : JSON.stringify(params, replace) ?? 'null');

/**
 * @param {string} kind
 * @param {string} text the whole body
 */
function decodeParams(kind, text) {
  try {
    const { params } = JSON.parse(text);
    return isPlain(params) ? params : JSON.parse(text, revive).params;
  } catch (error) {
    // The SyntaxError quotes the body, which may be private, so it is not even the cause.
    // eslint-disable-next-line preserve-caught-error
    throw new Error(`cannot decode a job of the kind ${kind}: ${error instanceof RangeError ? 'a value is out of range' : 'invalid JSON'}`);
  }
}

module.exports = { decodeParams, encodeParams };
