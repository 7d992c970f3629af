// @ts-check
// The messages of an opened error class. A class masks numbers, so one message's own error can narrow the list.
import { h, t, link } from './base.js';
import { countMessages, recentMessages } from './api.js';
import { can } from './shell.js';
import { messageTable } from './lists.js';
import { partButtons, partOf, soleClass } from './breakdown.js';

/** @typedef {import('./breakdown.js').Row} Row */
/** @typedef {{text?: string, after?: string}} Query */
/** @typedef {{state: 'dead' | 'retrying', verbs: string[]}} View */

/** @type {(row: Row, state: string, query: Query) => object} */
const selectors = (row, state, query) => ({ state, error: row.error, class: row.only, filter: query.text });

/** @type {(row: Row, state: string, query: Query) => Promise<unknown>} */
export const loadErrorMessages = (row, state, query) => recentMessages(row.queue_escaped, { ...selectors(row, state, query), limit: 10, after: query.after });

/**
 * The buttons for a part of a row, for its messages that contain text, or for those with the given ids.
 * @type {(row: Row, view: View, part: import('./breakdown.js').Part, only?: {ids?: string[] | null, text?: string}, kind?: string) => unknown}
 */
export function errorButtons(row, view, part, { ids, text } = {}, kind) {
  const narrowed = ids ? ['', t('ask.chosen', { n: ids.length })] : text && [t('msg.text'), t('ask.body', { x: text })];
  const target = {
    name: row.queue_escaped,
    queue: row.queue,
    state: view.state,
    filter: [[t('d.error'), row.error || t('d.silent')], narrowed].filter(Boolean),
    send: ids ? { ids: ids.map(Number) } : { filter: { error: row.error, text } },
  };
  return can('maintain', row.queue) && partButtons(view.verbs, target, part, kind);
}

/** @type {(row: Row, view: View, list: unknown, query: Query) => Node} */
export function errorMessages(row, view, list, query) {
  const { text } = query;
  const part = partOf(row, soleClass(row, row.only));

  /** @type {(ids: string[] | null, count: number) => unknown} */
  const buttons = (ids, count) => errorButtons(row, view, ids ? { count } : text ? { class: part.class, count } : part, { ids, text });
  /** @type {(onProgress: unknown) => Promise<number>} */
  const count = async onProgress => (text ? (await countMessages(row.queue_escaped, selectors(row, view.state, query), onProgress)).count : part.count);

  const queue = { name: row.queue, name_escaped: row.queue_escaped, filtersErrors: true };
  return h(
    'div.inside',
    text && h('p.under.name', h('b', t('d.only', { text })), ' ', h('a', { id: 'untext', href: link(null, { text: null, after: null }) }, t('g.all'))),
    messageTable(queue, view.state === 'dead' ? 'dead' : 'delayed', list, buttons, count),
  );
}
