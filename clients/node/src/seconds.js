// @ts-check
'use strict';
// Test runners replace the global timers with fake ones, which must not govern real I/O.
const { clearImmediate, clearTimeout, setImmediate, setTimeout } = process.getBuiltinModule('node:timers');

/**
 * Validates a duration, and rounds it to the server's precision of a millisecond.
 * @param {string} name
 * @param {number} value
 */
function seconds(name, value, min = 0) {
  if (!Number.isFinite(value) || value < min) throw new RangeError(`${name} must be a number of seconds, at least ${min}`);
  return Math.round(value * 1000) / 1000;
}

/**
 * Converts seconds to a delay for setTimeout, which would fire at once if the delay overflowed.
 * @param {number} value
 */
const timerDelay = (value) => Math.min(value * 1000, 2 ** 31 - 1);

const SLICES = 4;

/**
 * Starts a timeout for I/O, and returns a function that cancels it. A blocked event loop is no fault of the peer, so the time
 * passes in slices, of which a block uses up only one.
 * @param {number} duration in seconds
 * @param {() => void} expire
 */
function startTimeout(duration, expire) {
  let left = SLICES;
  /** @type {NodeJS.Immediate | undefined} */
  let last;
  const timer = setTimeout(() => {
    if (--left > 0) timer.refresh();
    else last = setImmediate(expire); // timers run before input is read
  }, timerDelay(duration / SLICES));
  return () => {
    clearTimeout(timer);
    clearImmediate(last);
  };
}

module.exports = { seconds, startTimeout, timerDelay };
