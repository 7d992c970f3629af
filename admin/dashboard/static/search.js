// @ts-check
// One search of the messages in all queues and states
import { h, t, a, time, link, queueLink } from './base.js';
import { searchAll } from './api.js';
import { page, search, now } from './shell.js';
import { table } from './table.js';
import { bodyLine } from './lists.js';
import { classNotice } from './breakdown.js';

/** @typedef {{id: number, queue: string, queue_escaped: string, state: string, group?: string, enqueued: string}} Message */
/** @typedef {{messages: Message[], searched: number, next?: string}} Found */
/** @typedef {{search?: string, class?: string, after?: string}} Query */

/** @type {(query: Query) => Query} */
const selectors = query => ({ search: query.search?.trim(), class: query.class });

/** @type {(found: Found, query: Query) => unknown} */
function results({ messages, searched, next }, query) {
  /** @type {{key: string, label: string, kind?: string, cell: (m: Message) => unknown}[]} */
  const columns = [
    { key: 'id', label: t('msg.id'), cell: m => h('a.row', { href: link('message', { name: m.queue_escaped, id: m.id, group: m.group }) }, String(m.id)) },
    { key: 'queue', label: t('q.name'), kind: 'name', cell: m => queueLink(m.queue, m.queue_escaped, { ...selectors(query), show: m.state }) },
    { key: 'body', label: t('msg.body'), kind: 'wide', cell: bodyLine },
    { key: 'state', label: t('c.state'), kind: 'n', cell: m => t(`st.${m.state}`) },
    { key: 'since', label: t('msg.since'), kind: 'n', cell: m => time(m.enqueued, now, true) },
  ];
  const options = { key: (/** @type {Message} */ m) => m.id, label: t('q.messages'), stack: true };
  return [
    messages.length
      ? [h('p.under', t('q.matching', { n: messages.length, all: searched })), table(columns, messages, options)]
      : h('p.none.name', t('q.nohit', { filter: query.search || query.class, n: searched })),
    next && h('p.after', h('a', { id: 'next', href: link(null, { after: next }) }, t('q.goon'))),
  ];
}

page({
  name: 'search',
  once: true,
  /** @param {Query} query */
  load: async query => [Object.values(selectors(query)).some(Boolean) && (await searchAll({ ...selectors(query), after: query.after, limit: 50 }))],
  /** @type {(loaded: [Found | false], query: Query) => unknown} */
  draw: ([found], query) => [
    h('div.bar', h('h1', t('find.title')), search(t('find.field'), 'search')),
    h('p.under', t('find.about'), ' ', a('job-log', selectors(query), t('find.log'))),
    classNotice(query.class),
    found && results(found, query),
  ],
});
