// @ts-check
// The job classes of all queues, sortable by each figure
import { h, t, num, dur, unit, link, queueLink, wrappable } from './base.js';
import { after, get } from './api.js';
import { page, search, blank } from './shell.js';
import { table } from './table.js';
import { SLOW, badges, failedShare, failureChange, period, runChange, runTime, runTimeP95, slowdown, waitTime } from './figures.js';

/** @typedef {import('./figures.js').Class} Class */
/** @typedef {import('./figures.js').ClassList} ClassList */
/** @typedef {{key: string, label: unknown, kind?: string, cell: (c: Class) => unknown, sort: (a: Class, b: Class) => number}} Column */

const MAX_ROWS = 200;

/** @type {(value: (c: Class) => number) => Column['sort']} */
const by = value => (a, b) => value(a) - value(b);
/** Failing classes rank above slowed ones, and those above any failure rate. */
const byTrouble = by(c => (c.failing_since_ms ? Number.MAX_SAFE_INTEGER : slowdown(c) >= SLOW ? slowdown(c) : (failedShare(c.after ?? c) ?? 0)));
const byAttempts = by(c => c.succeeded + c.failed);

/** @type {(c: Class) => Node} */
const name = c => (c.class ? h('a.row', { href: link('class', { name: c.queue_escaped, class: c.class }) }, wrappable(c.class)) : h('span.zero', t('class.other')));

/** @type {Column} */
const SKIPPED = {
  key: 'skipped',
  label: t('class.skipped'),
  kind: 'n few',
  cell: c => num(c.skipped ?? 0),
  sort: by(c => c.skipped ?? 0),
};

/** @type {(deployed: boolean, anySkipped: boolean) => Column[]} */
function columnsOf(deployed, anySkipped) {
  const kind = deployed ? 'n few' : 'n'; // a phone has room for two figures
  /** @type {Column[]} */
  const changes = [
    { key: 'slowdown', label: [t('class.run'), h('br'), t('class.change')], kind: 'n change', cell: runChange, sort: by(slowdown) },
    { key: 'failure_rate', label: [t('m.failures'), h('br'), t('class.change')], kind: 'n change', cell: failureChange, sort: by(c => (failedShare(c.after) ?? 0) - (failedShare(c.before) ?? 0)) },
  ];
  return [
    { key: 'name', label: t('job.class'), cell: c => [name(c), badges(c), h('p', h('small', queueLink(c.queue, c.queue_escaped)))], sort: (a, b) => a.class.localeCompare(b.class) },
    { key: 'succeeded', label: t('class.succeeded'), kind: 'n few', cell: c => num(c.succeeded), sort: by(c => c.succeeded) },
    { key: 'failed', label: t('msg.failed'), kind, cell: c => h(c.failing_since_ms ? 'b.stop' : 'span', num(c.failed)), sort: by(c => c.failed) },
    ...(anySkipped ? [SKIPPED] : []),
    { key: 'wait', label: t('class.wait'), kind: 'n few', cell: c => unit(dur(waitTime(c))), sort: by(c => c.wait_mean_ms) },
    { key: 'run', label: t('class.run'), kind, cell: c => unit(dur(runTime(c))), sort: by(c => c.run_mean_ms) },
    { key: 'p95', label: t('class.p95'), kind: 'n few', cell: c => unit(dur(runTimeP95(c))), sort: by(c => c.run_p95_ms) },
    ...(deployed ? changes : []),
  ];
}

page({
  name: 'classes',
  async load() {
    const classes = [];
    for (let from; ; ) {
      const list = await get('classes', { limit: 1000, after: from });
      classes.push(...list.classes);
      from = after(list);
      if (!from) return { ...list, classes };
    }
  },
  /** @type {(list: ClassList, query: {filter?: string, sort?: string, order?: string}) => unknown} */
  draw(list, { filter = '', sort, order = sort === 'name' ? 'asc' : 'desc' }) {
    if (!list.classes.length) return blank(t('class.empty'), t('class.empty.more'));
    const columns = columnsOf(!!list.mark, list.classes.some(c => c.skipped)),
      compare = columns.find(c => c.key === sort)?.sort ?? byTrouble,
      found = list.classes.filter(c => `${c.class} ${c.queue}`.toLowerCase().includes(filter.trim().toLowerCase())),
      options = { key: (/** @type {Class} */ c) => `${c.queue_escaped} ${c.class}`, label: t('nav.classes'), sort, order };
    found.sort((a, b) => (order === 'asc' ? compare(a, b) : compare(b, a)) || byAttempts(b, a));
    return [
      h('div.bar', h('h1', t('nav.classes')), search(t('class.filter'))),
      period(list),
      found.length > MAX_ROWS && h('p.under', t('q.first', { n: MAX_ROWS })),
      found.length ? table(columns, found.slice(0, MAX_ROWS), options) : h('p.none', t('q.nothing')),
    ];
  },
});
