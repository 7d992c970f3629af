// @ts-check
// Messages by job class: in error classes and in a queue's backlog
import { h, t, tx, num, percent, link, wrappable } from './base.js';
import { table } from './table.js';
import { button } from './action.js';
import { className } from './job.js';

/** @typedef {{class: string, count: number}} ClassCount */
/** @typedef {{classes?: ClassCount[], classes_partial?: boolean}} Breakdown */
/** @typedef {Breakdown & {queue: string, queue_escaped: string, error: string, count: number, class?: string, partial?: boolean}} ErrorGroup */
/** @typedef {{class?: string, count: number, partial?: boolean}} Part The messages of one class, or of all. A partial count is a lower bound. */

/** @type {(part: Part) => string} */
export const countOf = part => num(part.count) + (part.partial ? '+' : '');

/**
 * An older leader names only the class of one sample.
 * @type {(group: ErrorGroup) => boolean}
 */
const isPartial = group => !!(group.classes_partial || (group.class && !group.classes));

/** @type {(group: ErrorGroup, name?: string) => Part} */
export const partOf = (group, name) =>
  name ? { class: name, count: group.classes?.find(c => c.class === name)?.count ?? 0, partial: isPartial(group) } : { count: group.count, partial: group.partial };

/**
 * Whether a group matches the page's query. One that was only partly read may hold any class.
 * @type {(group: ErrorGroup, query: {filter?: string, class?: string}) => boolean}
 */
export function matches(group, query) {
  const { count, partial } = partOf(group, query.class),
    shown = [group.error, ...(group.classes ?? [group]).map(c => c.class), group.queue].join(' ');
  return (count > 0 || !!partial) && shown.toLowerCase().includes((query.filter ?? '').trim().toLowerCase());
}

/**
 * One button for each verb. target is as in button(), and part narrows it.
 * @type {(verbs: string[], target: {send?: {filter?: object, ids?: number[]}, [key: string]: unknown}, part: Part, kind?: string) => Node[]}
 */
export function partButtons(verbs, target, part, kind) {
  const send = part.class ? { ...target.send, filter: { ...target.send?.filter, class: part.class } } : target.send;
  return verbs.map(what => button(what, { ...target, send, n: part.count, partial: part.partial }, t(part.partial ? 'do.more' : 'do.n', { what: t(`do.${what}`), n: part.count }), kind));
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
  return h('div.backlog', classes_partial && h('p.caution', { 'data-live': 'partial' }, t(partial ? 'class.scanned' : 'class.more', { scanned, total })), table(columns, classes, options));
}
