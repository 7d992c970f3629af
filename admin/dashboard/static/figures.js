// @ts-check
// The figures of a job class, and how the last deploy changed them
import { h, t, num, dur, percent, when } from './base.js';
import { now } from './shell.js';

/** @typedef {{succeeded: number, failed: number, skipped?: number, wait_mean_ms: number, run_mean_ms: number, run_p95_ms: number}} Figures */
/** @typedef {{at_ms: number, succeeded: number, failed: number, run_mean_ms: number}} Point */
/** @typedef {Figures & {queue: string, queue_escaped: string, class: string, other?: boolean, failing_since_ms?: number, before?: Figures, after?: Figures, series?: Point[]}} Class */
/** @typedef {{at_ms: number, text: string}} Mark */
/** @typedef {{classes: Class[], since_ms: number, mark?: Mark, next?: string}} ClassList */

/** The slowdown from which a class is highlighted */
export const SLOW = 2;

/** @type {(f?: Figures | Point) => number | null} */
export const failedShare = f => (f && f.succeeded + f.failed ? f.failed / (f.succeeded + f.failed) : null);
/**
 * Run times come from successful attempts, and are unknown without any.
 * @type {(f?: Figures | Point) => number | null}
 */
export const runTime = f => (f?.succeeded ? f.run_mean_ms : null);
/** @type {(f: Figures) => number | null} */
export const runTimeP95 = f => (f.succeeded ? f.run_p95_ms : null);
/** @type {(f: Figures) => number | null} */
export const waitTime = f => (f.succeeded + f.failed ? f.wait_mean_ms : null);

/**
 * The mean run time after the deploy, as a multiple of that before it; 0 if either is unknown. Times below 1 ms are noise, and count as 1 ms.
 * @type {(c: Class) => number}
 */
export function slowdown(c) {
  const [before, after] = [c.before, c.after].map(runTime);
  return before == null || after == null ? 0 : Math.max(after, 1) / Math.max(before, 1);
}

/** @type {(before: string, after: string) => unknown} */
const change = (before, after) => [h('span.zero', before, ' →'), ' ', h('span', after)];
/** @type {(c: Class) => unknown} */
export const runChange = c => change(dur(runTime(c.before)), dur(runTime(c.after)));
/** @type {(c: Class) => unknown} */
export const failureChange = c => change(percent(failedShare(c.before)), percent(failedShare(c.after)));

/** @type {(c: Class) => unknown} */
export const badges = c => [
  !!c.failing_since_ms && [' ', h('span.badge.stop', t('q.failing'))],
  slowdown(c) >= SLOW && [' ', h('span.badge.wait', t('class.slower', { x: num(slowdown(c), slowdown(c) < 10 ? 1 : 0) }))],
];

/**
 * Says which period the figures cover, and which deploy divides it.
 * @type {(list: ClassList) => Node}
 */
export const period = ({ since_ms, mark }) =>
  h(
    'p.under.name',
    { 'data-live': `period ${mark?.at_ms}` }, // a new name redraws the page, whose columns depend on the mark
    t('class.since', { at: when(since_ms, now) }),
    ' ',
    mark ? t('class.mark', { mark: mark.text, at: when(mark.at_ms, now) }) : t('class.nomark'),
  );
