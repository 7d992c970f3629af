// @ts-check
// Messages by job class: in error classes and in a queue's backlog
import { h, t, tx, num, percent, link, wrappable } from './base.js';
import { table } from './table.js';
import { button } from './action.js';
import { className } from './job.js';

/** @typedef {{class: string, count: number}} ClassCount */
/** @typedef {{classes?: ClassCount[], classes_partial?: boolean}} Breakdown */
/** @typedef {Breakdown & {queue: string, queue_escaped: string, error: string, count: number, class?: string, partial?: boolean}} ErrorGroup */
/** @typedef {ErrorGroup & {only?: string}} Row */
/** @typedef {{filter?: string, class?: string, name?: string, error?: string, row?: string}} RowQuery */
/** @typedef {{class?: string, count: number, partial?: boolean}} Part The messages of one class, or of all. A partial count is a lower bound. */

/** @type {(part: Part) => string} */
export const countOf = part => num(part.count) + (part.partial ? '+' : '');

/**
 * A group of handled failures names its class, but has no counts by class.
 * @type {(group: ErrorGroup) => boolean}
 */
const isPartial = group => !!(group.classes_partial || (group.class && !group.classes));

/** @type {(group: ErrorGroup, name?: string) => Part} */
export const partOf = (group, name) =>
  name ? { class: name, count: group.classes?.find(c => c.class === name)?.count ?? 0, partial: isPartial(group) } : { count: group.count, partial: group.partial };

/**
 * The rows that a page's query leaves of the groups. If the filter matches only job classes, each of those gets its own row, which
 * names it in `only`. A row's count, messages and actions must all be limited to that class.
 * @type {<G extends ErrorGroup>(groups: G[], query: RowQuery) => (G & {only?: string})[]}
 */
export function matchingRows(groups, query) {
  const filter = (query.filter ?? '').trim().toLowerCase();

  return groups.flatMap(group => {
    /** @type {(name?: string) => boolean} */
    const matches = name => {
      const { count, partial } = partOf(group, name);
      const mayHaveJobs = count > 0 || !!partial; // A group that was only partly read may hold any class.
      return mayHaveJobs && [group.error, name, group.queue].filter(Boolean).join(' ').toLowerCase().includes(filter);
    };

    if (matches(query.class)) return [{ ...group, only: query.class }];
    if (query.class) return [];
    return (group.classes ?? [group]).filter(c => matches(c.class)).map(c => ({ ...group, only: c.class }));
  });
}

/**
 * The row whose messages the page lists, if any.
 * @type {<R extends Row>(rows: R[], query: RowQuery) => R | undefined}
 */
export function openRow(rows, query) {
  const ofError = rows.filter(row => row.error === (query.error ?? '') && row.queue_escaped === query.name);
  return ofError.find(row => row.only === query.row) ?? ofError[0];
}

/** @type {(row: Row) => string} */
export const rowKey = row => JSON.stringify([row.queue_escaped, row.error, row.only]);

/**
 * A row's error, as a link that opens or closes the row.
 * @type {(row: Row & {sample: number}, open: boolean) => Node}
 */
export function rowToggle(row, open) {
  const change = open ? { error: null, name: null, row: null } : { error: row.error, name: row.queue_escaped, row: row.only };
  const id = `e-${row.queue_escaped}-${row.sample}-${row.only ?? ''}`;
  return h('a.row', { id, href: link(null, { ...change, text: null, after: null }), 'aria-expanded': String(open) }, row.error || t('d.silent'));
}

/**
 * One button for each verb. target is as in button(), and part narrows it.
 * @type {(verbs: string[], target: {send?: {filter?: object, ids?: number[]}, [key: string]: unknown}, part: Part, kind?: string) => Node[]}
 */
export function partButtons(verbs, target, part, kind) {
  const send = part.class ? { ...target.send, filter: { ...target.send?.filter, class: part.class } } : target.send;
  return verbs.map(what => button(what, { ...target, send, n: part.partial ? null : part.count }, t(part.partial ? 'do.more' : 'do.n', { what: t(`do.${what}`), n: part.count }), kind));
}

/** @type {(name: string) => Node} */
const only = name => (name ? h('a.class', { href: link(null, { class: name, after: null }) }, wrappable(name)) : className(name));

/**
 * The one job class that a row stands for, if there is one.
 * @type {(group: ErrorGroup, chosen?: string) => string | undefined}
 */
export const soleClass = (group, chosen) => chosen || (group.classes?.length === 1 && !isPartial(group) ? group.classes[0].class : undefined);

/**
 * The classes of a row that has several, each with its own buttons.
 * @type {(group: ErrorGroup, chosen: string | undefined, buttons: (part: Part) => unknown) => unknown}
 */
export function classLines(group, chosen, buttons) {
  const partial = isPartial(group),
    parts = soleClass(group, chosen) == null ? (group.classes ?? []).map(c => ({ ...c, partial })) : [];
  if (!parts.length && !(partial && chosen)) return null;
  const lines = parts.map(part => h('p', h('b', countOf(part)), only(part.class), part.class && h('span', buttons(part))));
  return h('div.parts', lines, partial && h('small', t('class.partial')));
}

/**
 * Says that a list is limited to a job class, and links to the whole list.
 * @type {(name?: string) => unknown}
 */
export const classNotice = name =>
  name && h('p.under.name', h('b', tx('class.only', { name: wrappable(name) })), ' ', h('a', { id: 'unclass', href: link(null, { class: null, after: null }) }, t('class.all')));

/** @type {(backlog: Breakdown & {scanned: number, total: number}, buttons: (part: Part) => unknown) => unknown} */
export function backlogTable({ classes, classes_partial, scanned, total }, buttons) {
  if (!classes?.some(c => c.class)) return null;
  const partial = !!classes_partial && scanned < total;
  /** @type {{key: string, label: string, kind?: string, cell: (c: ClassCount) => unknown}[]} */
  const columns = [
    { key: 'class', label: t('job.class'), cell: c => only(c.class) },
    { key: 'bar', label: '', kind: 'few curve', cell: c => h('span.bullet', { 'aria-hidden': true }, h('i', { at: { width: `${(c.count / scanned) * 100}%` } })) },
    { key: 'count', label: t('q.messages'), kind: 'n', cell: c => countOf({ ...c, partial }) },
    { key: 'share', label: t('class.share'), kind: 'n', cell: c => percent(c.count / scanned) },
    { key: 'do', label: '', kind: 'n few', cell: c => c.class && buttons({ ...c, partial }) },
  ];
  const options = { key: (/** @type {ClassCount} */ c) => c.class, label: t('nav.classes') };
  return h('div.backlog', classes_partial && h('p.caution', t(partial ? 'class.scanned' : 'class.more', { scanned, total })), table(columns, classes, options));
}
