// @ts-check
// One job class of a queue: its figures, its failed jobs, and its run time around deploys
import { h, t, a, num, dur, percent, params, queueLink, wrappable } from './base.js';
import { get, maybe, of } from './api.js';
import { page, facts, ranges, can, now } from './shell.js';
import { timeStrips } from './chart.js';
import { countOf, partButtons, partOf } from './breakdown.js';
import { badges, failedShare, failureChange, period, runChange, runTime, runTimeP95, waitTime } from './figures.js';

/** @typedef {import('./figures.js').ClassList} ClassList */
/** @typedef {import('./figures.js').Mark} Mark */
/** @typedef {import('./breakdown.js').ErrorGroup} ErrorGroup */
/** @typedef {{name: string, class: string, range?: string}} Query */

const MINUTE = 6e4;
const FAILED = [
  { list: 'errors', view: 'dead', state: 'dead', verbs: ['redrive', 'delete'] },
  { list: 'retries', view: 'retries', state: 'retrying', verbs: ['retry', 'bury', 'delete'] },
  { list: 'failures', view: 'failures', verbs: [] },
];

/**
 * The row for the class's dead letters, retries or handled failures. groups are those of the whole queue.
 * @type {(kind: typeof FAILED[number], groups: ErrorGroup[], query: Query) => unknown}
 */
function failedRow({ view, state, verbs }, groups, query) {
  /** @type {(list: {count: number}[]) => number} */
  const sum = list => list.reduce((n, x) => n + x.count, 0);
  const parts = state ? groups.map(g => ({ ...g, ...partOf(g, query.class) })) : groups.filter(g => g.class === query.class),
    part = { class: query.class, count: sum(parts), partial: parts.some(p => p.partial) };
  if (!part.count && !part.partial) return null;
  const [{ queue, error }] = parts.sort((x, y) => y.count - x.count);
  return h(
    'li',
    h('b.count', countOf(part)),
    h('div.what', a(view, { class: query.class, filter: queue }, t(`nav.${view}`)), part.count > 0 && h('p', t('retry.top', { error: error || t('d.silent') })), !state && h('p', t('f.about'))),
    h('div.buttons', can('maintain', queue) && partButtons(verbs, { name: query.name, queue, state }, part)),
  );
}

/** @type {(all: import('./figures.js').Point[], marks: Mark[], range?: string) => Node} */
function chart(all, marks, range) {
  const idle = { succeeded: 0, failed: 0, run_mean_ms: 0 },
    from = Math.max(all[0].at_ms - MINUTE, now - (range === 'week' ? 168 : range === 'day' ? 24 : 1) * 60 * MINUTE),
    points = [{ ...idle, at_ms: from }, ...all.filter(p => p.at_ms > from)];
  // The last point is drawn as the present, which it is not if it is old or precedes a deploy.
  if (all[all.length - 1].at_ms < Math.max(now - MINUTE, ...marks.map(m => m.at_ms))) points.push({ ...idle, at_ms: now });
  const rows = [
    { label: t('class.run'), tall: true, fmt: dur, series: [{ of: 'run', kind: 'ink' }] },
    { label: t('m.failures'), fmt: percent, limit: 1, series: [{ of: 'failed', kind: 'ink' }] },
  ];
  return timeStrips({ ends: points.map(p => p.at_ms), series: { run: points.map(runTime), failed: points.map(failedShare) }, marks }, rows, t('chart.label'), ranges());
}

page({
  name: 'classes',
  title: () => /** @type {Query} */ (params()).class,
  /** @param {Query} query */
  load: query =>
    Promise.all([
      get(of(query.name, '/classes'), { class: query.class }),
      get('marks'),
      Promise.all(FAILED.map(async ({ list }) => (await maybe(get(of(query.name, `/${list}`), { limit: 1000 })))?.[list] ?? [])), // figures outlive an idle queue
    ]),
  /** @type {(loaded: [ClassList, {marks: Mark[]}, ErrorGroup[][]], query: Query) => unknown} */
  draw([list, { marks }, groups], query) {
    const c = list.classes.find(c => c.class === query.class),
      it = { name: query.name, class: query.class },
      failed = FAILED.map((kind, i) => failedRow(kind, groups[i], query)).filter(Boolean);
    return [
      h(
        'section',
        { 'data-live': `class ${!!c}` },
        h('p.path', a('classes', {}, t('nav.classes')), c && [' / ', queueLink(c.queue, c.queue_escaped)]),
        h('div.bar', h('h1.say', wrappable(query.class ?? ''), c && badges(c)), a('queue', it, t('q.messages')), a('job-log', it, t('nav.job-log'))),
        period(list),
        c
          ? facts([
              [t('class.succeeded'), h('b', num(c.succeeded))],
              [t('msg.failed'), h('b', num(c.failed))],
              c.skipped && [t('class.skipped'), h('b', num(c.skipped))],
              [t('class.wait'), h('b', dur(waitTime(c)))],
              [t('class.run'), h('b', list.mark ? runChange(c) : dur(runTime(c)))],
              [t('class.p95'), h('b', dur(runTimeP95(c)))],
              [t('m.failures'), h('b', list.mark ? failureChange(c) : percent(failedShare(c)))],
            ])
          : h('p.none', t('class.empty')),
      ),
      failed.length > 0 && h('section', { 'data-live': 'failed' }, h('ul.errors.retries', failed)),
      c?.series?.length ? h('section', chart(c.series, marks, query.range)) : null,
    ];
  },
});
