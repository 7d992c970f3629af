// @ts-check
// The job log: ended attempts and other events, grouped by job. "Not found" must not be read as "never ran", so every result states what was searched.
import { h, t, a, hasText, dur, day, clock, link, queueLink, wrappable, zone } from './base.js';
import { jobLog, orRefusal } from './api.js';
import { page, search, blank } from './shell.js';
import { classNotice } from './breakdown.js';
import { attemptFilter } from './attempt_filter.js';
import { matchesCase, widenHint, wordSelectors, wordsNotice } from './words.js';

/**
 * @typedef {{time: string, queue: string, queue_escaped?: string, id: number, job_id?: string, attempt: number, class?: string, outcome: string, error?: string,
 *   wait_ms: number, run_ms: number, worker?: string, trace?: string, arguments?: string, truncated?: boolean, node?: string}} Attempt
 * @typedef {{from: string, to: string, reason: string, entries?: number}} Gap
 * @typedef {{node?: string, off?: boolean, error?: string, from?: string, to?: string, begins?: string, gaps?: Gap[]}} Coverage
 * @typedef {{jobs: {attempts: Attempt[]}[], next?: string, partial?: boolean, coverage: Coverage[], ignored: string[]}} History
 * @typedef {import('./attempt_filter.js').Filter & {name?: string, queue?: string, class?: string, search?: string, case?: string, id?: string, after?: string}} Query
 */

/** @type {Record<string, string>} */
const TONES = { succeeded: 'go', failed: 'stop', handled: 'stop', dead: 'stop' };

/** @type {(at: string) => string} */
const moment = at => `${day(at)} ${clock(at, true)} ${zone(at)}`;
/**
 * A newer node may send a value that has no text here.
 * @type {(key: string, value: string) => string}
 */
const textOr = (key, value) => (hasText(key) ? t(key) : value);

/** @type {(coverage: Coverage) => unknown} */
function covered({ node, off, error, from, to, begins, gaps = [] }) {
  const prefix = node && `${node}: `;
  if (off || error) return h('li.caution', prefix, off ? t('history.node.off') : t('history.node.error', { error }));
  return [
    h('li', prefix, from && to ? t('history.period', { from: moment(from), to: moment(to) }) : t('history.noperiod'), begins && [' ', t('history.begins', { at: moment(begins) })]),
    gaps.map(gap =>
      h('li.caution', prefix, t('history.gap', { from: moment(gap.from), to: moment(gap.to), why: textOr(`gap.${gap.reason}`, gap.reason) }), !!gap.entries && t('history.entries', { n: gap.entries })),
    ),
  ];
}

/**
 * The reason of an event. That of a replacement links to the other message.
 * @type {(reason: string) => unknown}
 */
function eventReason(reason) {
  const [, kind, id] = /^(replaces|replaced_by)_(\d+)$/.exec(reason) ?? [];
  return id ? a('job-log', { id }, t(`event.${kind}`, { id })) : textOr(`event.${reason}`, reason);
}

/** @type {(entry: Attempt, hasVersions: boolean) => Node} */
function attemptLine({ time, outcome, queue, id, attempt, wait_ms, run_ms, worker, node, trace, error, arguments: args }, hasVersions) {
  const isEvent = attempt === 0;
  const ackedEarly = outcome === 'skipped' && error === 'acked_early'; // the job ran after its ack, for an unknown time
  const times = ackedEarly ? t('history.waited', { wait: dur(wait_ms) }) : t('history.times', { wait: dur(wait_ms), run: dur(run_ms) });
  const lead = isEvent ? [error && eventReason(error), `${t('q.name')} ${queue}`] : [times];
  const text = isEvent ? hasVersions && args : error;
  const details = [...lead, id > 0 && `${t('msg.id')} ${id}`, worker && `${t('w.worker')} ${worker}`, node && `${t('c.server')} ${node}`, trace && `${t('msg.trace')} ${trace}`];
  return h(
    'div.attempt',
    h('time', { datetime: time, title: time }, moment(time)),
    h('span', h(`span.badge.${TONES[outcome] ?? 'wait'}`, textOr(`outcome.${outcome}`, outcome))),
    h('div', h('small', details.filter(Boolean).map((detail, i) => [i > 0 && ' · ', detail])), text && h('p.mono', text)),
  );
}

/** @type {(job: {attempts: Attempt[]}) => Node} */
function jobRow({ attempts }) {
  const job = attempts.find(attempt => attempt.arguments) ?? attempts[0];
  const hasVersions = attempts.some(entry => entry.attempt === 0 && entry.arguments && entry.arguments !== job.arguments); // after a replacement or a retry
  return h(
    'li',
    h('p.mono', job.class && [h('a.row', { href: link(null, { class: job.class, after: null }) }, h('b', wrappable(job.class))), ' '], job.arguments),
    h('p', h('small', `${t('q.name')} `, queueLink(job.queue, job.queue_escaped), job.job_id && [` · ${t('job.id')} `, a('job-log', { search: job.job_id }, job.job_id)], job.truncated && ` · ${t('history.truncated')}`)),
    attempts.map(entry => attemptLine(entry, hasVersions)),
  );
}

/** @type {(query: Query) => boolean} */
const hasWords = query => !!(query.search?.trim() || query.error);

/** @type {(history: History, query: Query) => unknown} */
function noMatch({ coverage }, query) {
  if (coverage.some(node => node.off || node.error || node.gaps?.some(gap => gap.reason === 'removed'))) return t('history.unknown');
  const filtered = query.since || query.until || query.outcome || query.error;
  return [t('history.none'), filtered && [' ', t('history.widen')], hasWords(query) && widenHint(query)];
}

/** @type {(history: History, query: Query) => unknown} */
function results(history, query) {
  const { jobs, next, partial, coverage, ignored } = history;
  return [
    ignored.length > 0 && h('p.caution.name', t('history.ignored', { names: ignored.join(', ') })),
    h('ul.coverage.under.name', coverage.map(covered)),
    partial && h('p.under', h('b', t('history.partial'))),
    jobs.length ? h('ul.jobs.name', jobs.map(jobRow)) : h('p.none', noMatch(history, query)),
    next && h('p.after', h('a', { id: 'next', href: link(null, { after: next }) }, t('history.older'))),
  ];
}

/** The parameters that the page interprets. All others go to the server, which names those that it ignores. */
const OWN_PARAMETERS = ['lang', 'name', 'search', 'case', 'ignore_case'];

page({
  name: 'job-log',
  once: true,
  /** @param {Query} query */
  async load(query) {
    const others = Object.entries(query).filter(([name, value]) => value && !OWN_PARAMETERS.includes(name));
    const request = { limit: 50, ...Object.fromEntries(others), ...wordSelectors(query) };
    if (query.error && !matchesCase(query)) request.ignore_case = true;
    return orRefusal(jobLog(query.name, request));
  },
  /** @type {(loaded: History | {error: string}, query: Query) => unknown} */
  draw(loaded, query) {
    const queued = a('search', { search: query.search, case: query.case, class: query.class }, t('history.queued'));
    const refused = 'error' in loaded;
    if (!refused && loaded.coverage.every(node => node.off)) return blank(t('history.off'), t('history.off.more'), h('pre', 'qserver -job-log 1g'), queued);
    const queue = new URLSearchParams(location.search).get('name') || query.queue;
    const scope = [queue && `${t('q.name')} ${queue}`, query.id && `${t('msg.id')} ${query.id}`].filter(Boolean).join(' · ');
    return [
      h('div.bar', h('h1', t('nav.job-log')), search(t('history.field'), 'search')),
      h('p.under', t('history.about'), ' ', queued),
      attemptFilter(query),
      hasWords(query) && h('p.under', wordsNotice(query)),
      scope && h('p.under.name', h('b', scope), ' ', a(null, { name: null, queue: null, id: null, after: null }, t('history.all'))),
      classNotice(query.class),
      refused ? h('p.caution.name', { role: 'alert' }, loaded.error) : results(loaded, query),
    ];
  },
});
