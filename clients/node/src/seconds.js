// @ts-check
'use strict';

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

module.exports = { seconds, timerDelay };
