import { h, t, tx, a, unit, num, rate, percent, dur, time, bytes, link } from './base.js';
import { get, maybe, seldom } from './api.js';
import { page, ranges, facts, lamp, sentence, catchUp, copies, now, summary, can, classLink, problemLink, errorOf, spinning } from './shell.js';
import { FLOW, failureRate, present, strips } from './chart.js';
import { queueTable, stands } from './lists.js';
import { resume } from './action.js';
import { runbook, withManualLinks } from './runbooks.js';
import { storeWait } from './store_wait.js';

const OF_BATCHES = ['batch_memory', 'callbacks_waiting'];
/** One way on from a problem */
function onward(p) {
  if (OF_BATCHES.includes(p.kind)) return a('batches', { name: p.queue_escaped }, t('nav.batches'));
  if (p.class) return classLink(p, t('go.class'));
  if (p.kind === 'dead') return a('dead', { filter: p.queue }, t('go.dead'));
  if (p.retrying && can('see', p.queue)) return a('retries', { filter: p.queue }, t('go.retries'));
  if (p.handled_failures && can('see', p.queue)) return a('failures', { filter: p.queue }, t('go.dead'));
  if (p.kind === 'failing' && p.dead && can('see', p.queue)) return a('dead', { filter: p.queue }, t('go.dead'));
  if (p.kind === 'paused' && can('maintain', p.queue)) return resume({ ...p, name: p.queue, name_escaped: p.queue_escaped }, t('go.resume'), '.link');
  return p.queue != null ? problemLink(p, t('go.queue', p)) : a('servers', {}, t('nav.servers'));
}
/** The wait for a store that may explain a problem, unless the problem's sentence has it */
const waitBehind = p => p.store_wait && p.kind !== 'no_worker' && storeWait(p.store_wait);
/** The failure rate and the top error of a failing queue, as far as they are known */
function details(p) {
  const parts = [p.failure_rate && `${t('m.failures')} ${percent(p.failure_rate)}`, p.error && errorOf(p), waitBehind(p), ['certificate', 'clock', 'reload', 'differs', 'unencrypted', 'leader_changes', 'pair', ...OF_BATCHES].includes(p.kind) && p.text].filter(Boolean);
  return parts.length > 0 && h('small.error', parts.join(' · '));
}
/** A sentence for each queue whose workers wait for a store, unless a problem says so */
function storeWaits(problems) {
  const sentences = (summary.store_waits ?? [])
    .filter(q => !problems.some(p => p.store_wait && p.queue_escaped === q.queue_escaped))
    .map(q => tx('say.store_wait', { queue: problemLink(q, q.queue), wait: storeWait(q.store_wait) }));
  if (summary.more_store_waits) sentences.push(t('say.store_waits', { n: summary.more_store_waits }));
  return sentences;
}
const storeWaitItem = text =>
  h('li', lamp('warn'), h('span', text, ' ', runbook({ kind: 'store_wait' })), a('workers', {}, t('nav.workers')));
/** The text of a queue's problem gets no links, because it has names that users chose */
const textOf = p => (p.queue == null ? withManualLinks(p.text) : p.text);
function top(problems) {
  const [p, ...others] = problems;
  const waits = storeWaits(problems);
  if (!p && waits.length)
    return [
      h('h1.say', lamp('warn'), waits[0]),
      h('p.after', runbook({ kind: 'store_wait' })),
      waits.length > 1 && h('ul.also', waits.slice(1).map(storeWaitItem)),
    ];
  if (!p)
    return summary.queues
      ? [h('h1.say', lamp('go'), t('say.well')), h('p.under', t('say.well.more', { n: summary.queues, time: dur(summary.oldest_ms) }))]
      : [h('h1.say', t('say.empty')), h('p.under', t('say.empty.more')), h('pre', 'qserver put mail hello')];
  const grows = (p.in_per_s || 0) - (stands(p.kind) ? 0 : (p.out_per_s || 0) + (p.handled_per_s || 0));
  return [
    h('h1.say', lamp(p.level), sentence(p)),
    p.text && p.kind !== 'class_failing' && h('p.under', textOf(p)),
    waitBehind(p) && h('p.under.name', a('workers', {}, waitBehind(p))),
    p.kind === 'differs' && h('p.under', t('c.differs.fix')),
    p.kind === 'leader_changes' && h('p.under', t('c.changes.fix')),
    p.error && h('p.under.error', errorOf(p)),
    spinning(p),
    stands(p.kind) || p.kind === 'failing' || p.kind === 'growing'
      ? facts([
          [t('fact.since'), h('b', time(p.since_ms, now))],
          p.failure_rate > 0 && [t('m.failures'), h('b', percent(p.failure_rate)), !p.retrying && [' ', onward(p)]],
          p.mark && [t('fact.deploy'), h('b', p.mark.text), ' ', h('small', t('fact.after', { time: dur(p.since_ms - p.mark.at_ms, 1) }))],
          p.held_ms > 0 && [t('fact.held'), a('workers', {}, dur(p.held_ms))],
          p.last_worker && [t('fact.last'), a('workers', {}, p.last_worker)],
          grows > 0 && [t('fact.grows'), h('b', rate(grows))],
          p.retrying > 0 && [t('nav.retries'), h('b', num(p.retrying)), ' ', onward(p)],
          p.kind !== 'failing' && !p.groups_full && catchUp(p) && [t('fact.catch'), catchUp(p)],
        ])
      : h('p.after', onward(p), p.mark && [' ', h('small', t('d.after', { time: dur(p.since_ms - p.mark.at_ms, 1), mark: p.mark.text }))]),
    h('p.after', runbook(p)),
    others.length + waits.length
      ? h(
          'ul.also',
          others.map(o =>
            h('li', lamp(o.level), h('span', sentence(o), ' ', runbook(o), details(o), spinning(o)), onward(o)),
          ),
          waits.map(storeWaitItem),
        )
      : null,
  ];
}
page({
  name: 'index',
  load: q => {
    const all = what => can('count', '*') && maybe(seldom(what, what === 'history' ? { range: q.range } : {}));
    return Promise.all([get('queues', { limit: 6, sort: 'trouble' }), ...['history', 'status', 'cluster', 'replication'].map(all)]);
  },
  title: () => (stands(summary.problems[0]?.kind) ? `${summary.problems[0].queue}: ${num(summary.problems[0].ready)}` : t(summary.problems.length || summary.store_waits ? 'nav.index' : 'say.well')),
  draw([queues, history, status, cluster, replication]) {
    const [, servers, behind] = copies(cluster, replication),
      bad = stands(summary.problems[0]?.kind),
      tone = bad ? 'stop' : 'ink',
      since_ms = bad && summary.problems[0].since_ms;
    const rows = [
      FLOW,
      { ...failureRate(summary.problems.find(p => p.kind === 'failing')?.since_ms), href: link('queues', { sort: 'failure_rate' }) },
      {
        label: t('m.ready'),
        href: link('queues', { sort: 'ready' }),
        fmt: v => num(v),
        note: bad && 2 * summary.problems[0].ready > summary.ready && t('m.mostly', { queue: summary.problems[0].queue }),
        series: [{ of: 'ready', kind: tone, since_ms }],
      },
      {
        label: t('m.wait'),
        fmt: v => dur(v),
        series: [
          { of: 'wait_p50_ms', kind: 'ink', name: '50%' },
          { of: 'wait_p99_ms', kind: 'ink', name: '99%' },
        ],
      },
      { label: t('m.oldest'), href: link('queues', { sort: 'age' }), fmt: v => dur(v), series: [{ of: 'oldest_ms', kind: tone, since_ms }] },
      { label: t('m.dead'), href: link('dead'), fmt: v => num(v), series: [{ of: 'dead', kind: summary.dead ? 'wait' : 'ink' }] },
    ];
    const shortcuts = can('see') && ['classes', 'search', 'job-log'].map(view => [' · ', a(view, {}, t(`nav.${view}`))]);
    if (!summary.queues && !summary.problems.length) return top([]);
    return [
      h('section', { 'data-live': 'problems' }, top(summary.problems)),
      history && h('section', strips(history, rows, { label: t('chart.label'), head: ranges(), last: present(summary) })),
      queues.queues.length > 0 && h('section', queueTable(queues, { short: true }), h('p.after', a('queues', {}, t('go.all', { n: summary.queues })), shortcuts)),
      status?.memory &&
        h(
          'section',
          { 'data-live': 'server' },
          facts([
            servers && [t('nav.servers'), a('servers', {}, servers)],
            behind > 0 && [t('c.lag'), h('b', unit(dur(behind)))],
            [t('c.version'), h('b', status.version)],
            [t('m.disk'), h('b', unit(bytes(status.log.bytes + status.tree.bytes)))],
            [t('m.memory'), t('c.used', { a: bytes(status.memory.bytes), b: bytes(status.memory.limit_bytes) })],
            [t('c.conns'), h('b', num(status.connections.open))],
          ]),
        ),
    ];
  },
});
