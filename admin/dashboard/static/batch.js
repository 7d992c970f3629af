// @ts-check
// Batches as the pages show them: a table of unfinished ones, and the batch or result of a message
import { h, t, tx, a, dur, queueLink } from './base.js';
import { of } from './api.js';
import { can } from './shell.js';
import { table } from './table.js';
import { button } from './action.js';
import { manualLink } from './runbooks.js';

/**
 * @typedef {{batch: string, id: number, state: string, total: number, pending: number, done: number, dead: number,
 *   removed: number, succeeded: boolean, canceled?: boolean}} Status
 * @typedef {{queue: string, queue_escaped: string, count: number}} Pending
 * @typedef {Status & {name: string, queue: string, queue_escaped: string, age_ms: number, aborts_in_ms?: number,
 *   pending_in?: Pending[], stopping?: number, refusal?: string}} Batch
 * @typedef {{batches: Batch[], next?: string}} Batches
 */

/** @type {(status: Status) => string} */
const counts = status => t(status.dead || status.removed ? 'b.counts.failed' : 'b.counts', status);

/** @type {(batch: Batch) => unknown} */
function progress({ id, total, done, dead, removed }) {
  /** @type {(tone: string, n: number) => unknown} */
  const part = (tone, n) => n > 0 && h(`i.${tone}`, { at: { width: `${(100 * n) / total}%` } });
  const bar = h('p.shares', { 'aria-hidden': 'true' }, part('go', done), part('wait', dead + removed));

  const deadText = t('b.dead', { n: dead });
  const failures = [
    dead > 0 && h('p.caution', can('see') ? a('batches', { dead: id }, deadText) : deadText),
    removed > 0 && h('p.caution', manualLink('docs/batches.md#check-the-result', t('b.removed', { n: removed }))),
  ];
  return [t('b.counts', { done, total }), bar, failures];
}

/** @type {(batch: Batch) => unknown} */
function waitsFor(batch) {
  const waits = [];
  if (batch.state === 'open') waits.push(t('b.wait.close', { time: dur(batch.aborts_in_ms ?? 0, 1) }));

  let unlisted = batch.pending;
  for (const { queue, queue_escaped, count } of batch.pending_in ?? []) {
    waits.push(tx('b.wait.members', { n: count, queue: queueLink(queue, queue_escaped, { batch: batch.id }) }));
    unlisted -= count;
  }
  if (unlisted > 0) waits.push(t('b.wait.others', { n: unlisted }));
  if (batch.stopping === batch.pending) waits.push(t('b.wait.stopping'));
  else if (batch.canceled && batch.pending > 0) waits.push(batch.refusal ?? t('b.wait.cancel'));

  if (waits.length) return waits.map(wait => h('p', wait));
  if (!batch.refusal) return t('b.wait.callback');
  return tx('b.wait.refused', { queue: queueLink(batch.queue, batch.queue_escaped), why: batch.refusal });
}

/** @type {(batch: Batch) => unknown} */
function buttons(batch) {
  if (/^\.{1,2}$/.test(batch.name)) return null; // Browsers remove such a name from a path.

  /** @type {(what: string, part: string) => unknown} */
  const offer = (what, part) => {
    // The ID keeps a stale page from changing a newer batch of the same name.
    const base = of(batch.queue_escaped, `/batches/${encodeURIComponent(batch.name)}${part}`);
    const path = `${base}${base.includes('?') ? '&' : '?'}id=${batch.id}`;
    return h('p', button(what, { queue: batch.batch, path, pending: batch.pending }, undefined, '.link'));
  };

  // A cancellation can be repeated, for the queues that the first user could not clear.
  const mayCancel = !batch.canceled || batch.pending > (batch.stopping ?? 0);
  return [
    can('put', batch.queue) && [
      batch.state === 'open' && offer('closebatch', '/close'),
      batch.state !== 'aborted' && offer('abortbatch', '/abort'),
      mayCancel && offer('cancelbatch', '/cancel'),
    ],
    can('maintain', batch.queue) && offer('deletebatch', ''),
  ];
}

/** @type {(batches: Batch[]) => Node} */
export function batchTable(batches) {
  /** @type {(batch: Batch) => unknown} */
  const title = batch => [h('b', batch.batch), h('p', h('small', `ID ${batch.id}`))];

  /** @type {{key: string, label: string, kind?: string, cell: (batch: Batch) => unknown}[]} */
  const columns = [
    { key: 'name', label: t('b.batch'), kind: 'name', cell: title },
    { key: 'age', label: t('b.age'), kind: 'n', cell: batch => dur(batch.age_ms, 1) },
    { key: 'state', label: t('c.state'), cell: batch => t(`b.state.${batch.canceled ? 'canceled' : batch.state}`) },
    { key: 'progress', label: t('b.progress'), kind: 'name', cell: progress },
    { key: 'waits', label: t('b.waits'), kind: 'name', cell: waitsFor },
    { key: 'do', label: '', kind: 'n do', cell: buttons },
  ];
  const options = { key: (/** @type {Batch} */ batch) => batch.id, label: t('b.title'), stack: true };

  // The whole table is live, because its body alone would keep the rows of finished batches.
  return h('div', { 'data-live': 'batches' }, table(columns, batches, options));
}

/**
 * name is that of the callbacks' queue, percent-encoded.
 * @type {(name: string, list: Batches) => Node}
 */
export function batchSection(name, list) {
  const more = list.next && h('p.after', a('batches', { name }, t('b.all')));
  return h('section', h('h2', t('b.title')), batchTable(list.batches), more);
}

/**
 * The facts for the page of a member or a callback. name is that of its queue, percent-encoded.
 * @type {(name: string, m: {state: string, batch?: string, batch_id?: number, batch_result?: Status}) => unknown[]}
 */
export function batchFacts(name, { state, batch, batch_id: id, batch_result: result }) {
  if (id) {
    const members = a('queue', { name, batch: id, show: state }, batch ?? t('b.finished', { id: String(id) }));
    return [[t('b.batch'), h('span.name', members)]];
  }
  if (!result) return [];

  const ending = result.canceled ? 'b.state.canceled' : 'b.state.aborted';
  const failure = result.state === 'aborted' ? ending : 'run.failed';
  return [
    [t('b.callback'), h('span.name', `${result.batch} (ID ${result.id})`)],
    [t('b.result'), h('b', t(result.succeeded ? 'b.succeeded' : failure)), ' · ', counts(result)],
  ];
}
