// @ts-check
// The job log: ended attempts, grouped by job. "Not found" must not be read as "never ran", so every result states what was searched.
import { h, t, a, hasText, dur, day, clock, link, queueLink } from './base.js';
import { jobLog } from './api.js';
import { page, search, blank } from './shell.js';
import { classNotice } from './breakdown.js';

/**
 * @typedef {{time: string, queue: string, queue_escaped?: string, id: number, job_id?: string, class?: string, outcome: string, error?: string,
 *   wait_ms: number, run_ms: number, worker?: string, trace?: string, arguments?: string, truncated?: boolean, node?: string}} Attempt
 * @typedef {{from: string, to: string, reason: string, entries?: number}} Gap
 * @typedef {{node?: string, off?: boolean, error?: string, from?: string, to?: string, gaps?: Gap[]}} Coverage
 * @typedef {{jobs: {attempts: Attempt[]}[], next?: string, partial?: boolean, coverage: Coverage[]}} History
 * @typedef {{name?: string, class?: string, search?: string, id?: string, after?: string}} Query
 */

/** @type {Record<string, string>} */
const TONES = { succeeded: 'go', failed: 'stop', handled: 'stop', dead: 'stop' };

/** @type {(at: string) => string} */
const moment = at => `${day(at)} ${clock(at, true)}`;
/**
 * A newer node may send a value that has no text here.
 * @type {(key: string, value: string) => string}
 */
const textOr = (key, value) => (hasText(key) ? t(key) : value);

/** @type {(coverage: Coverage) => unknown} */
function covered({ node, off, error, from, to, gaps = [] }) {
  const prefix = node && `${node}: `;
  if (off || error) return h('li.caution', prefix, off ? t('history.node.off') : t('history.node.error', { error }));
  return [
    h('li', prefix, from && to ? t('history.period', { from: moment(from), to: moment(to) }) : t('history.noperiod')),
    gaps.map(gap =>
      h('li.caution', prefix, t('history.gap', { from: moment(gap.from), to: moment(gap.to), why: textOr(`gap.${gap.reason}`, gap.reason) }), !!gap.entries && t('history.entries', { n: gap.entries })),
    ),
  ];
}

/** @type {(attempt: Attempt) => Node} */
function attemptLine({ time, outcome, id, wait_ms, run_ms, worker, node, trace, error }) {
  const details = [t('history.times', { wait: dur(wait_ms), run: dur(run_ms) }), `${t('msg.id')} ${id}`, worker && `${t('w.worker')} ${worker}`, node && `${t('c.server')} ${node}`, trace];
  return h(
    'div.attempt',
    h('time', { datetime: time, title: time }, moment(time)),
    h('span', h(`span.badge.${TONES[outcome] ?? 'wait'}`, textOr(`outcome.${outcome}`, outcome))),
    h('div', h('small', details.filter(Boolean).join(' · ')), error && h('p.mono', error)),
  );
}

/** @type {(job: {attempts: Attempt[]}) => Node} */
function jobRow({ attempts }) {
  const job = attempts.find(attempt => attempt.arguments) ?? attempts[0];
  return h(
    'li',
    h('p.mono', job.class && [h('a.row', { href: link(null, { class: job.class, after: null }) }, h('b', job.class)), ' '], job.arguments),
    h('p', h('small', queueLink(job.queue, job.queue_escaped), job.job_id && [' · ', a('job-log', { search: job.job_id }, job.job_id)], job.truncated && ` · ${t('history.truncated')}`)),
    attempts.map(attemptLine),
  );
}

page({
  name: 'job-log',
  once: true,
  /** @param {Query} query */
  load: query => jobLog(query.name, { class: query.class, search: query.search?.trim(), id: query.id, after: query.after, limit: 50 }),
  /** @type {(history: History, query: Query) => unknown} */
  draw({ jobs, next, partial, coverage }, query) {
    const queued = a('search', { search: query.search, class: query.class }, t('history.queued'));
    if (coverage.every(node => node.off)) return blank(t('history.off'), t('history.off.more'), h('pre', 'qserver -job-log 1g'), queued);
    const scope = [query.name && `${t('q.name')} ${new URLSearchParams(location.search).get('name')}`, query.id && `${t('msg.id')} ${query.id}`].filter(Boolean).join(' · ');
    return [
      h('div.bar', h('h1', t('nav.job-log')), search(t('find.field'), 'search')),
      scope && h('p.under.name', h('b', scope), ' ', a(null, { name: null, id: null, after: null }, t('history.all'))),
      classNotice(query.class),
      h('ul.coverage.under.name', coverage.map(covered)),
      partial && h('p.under', h('b', t('history.partial'))),
      jobs.length ? h('ul.jobs.name', jobs.map(jobRow)) : h('p.none', t(coverage.some(node => node.off || node.error) ? 'history.unknown' : 'history.none')),
      h('p.after', next && [h('a', { id: 'next', href: link(null, { after: next }) }, t('history.older')), ' · '], queued),
    ];
  },
});
