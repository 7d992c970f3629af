// @ts-check
// One search of the messages in all queues and states
import { h, t, a, time, link, queueLink } from './base.js';
import { orRefusal, searchAll } from './api.js';
import { page, search, now } from './shell.js';
import { table } from './table.js';
import { bodyLine, unreadNotice } from './preview.js';
import { classNotice } from './breakdown.js';
import { widenHint, wordSelectors, wordsNotice } from './words.js';

/** @typedef {{id: number, queue: string, queue_escaped: string, state: string, group?: string, enqueued: string}} Message */
/** @typedef {{messages: Message[], searched: number, unread?: number, next?: string, error?: string}} Found */
/** @typedef {{search?: string, case?: string, class?: string, after?: string}} Query */

/**
 * The parameters that carry this search to another page
 * @type {(query: Query) => Query}
 */
const carried = query => ({ search: query.search?.trim(), case: query.case, class: query.class });

/** @type {(found: Found, query: Query) => unknown} */
function results({ messages, searched, unread, next, error }, query) {
  if (error) return h('p.caution', error);
  /** @type {{key: string, label: string, kind?: string, cell: (m: Message) => unknown}[]} */
  const columns = [
    { key: 'id', label: t('msg.id'), cell: m => h('a.row', { href: link('message', { name: m.queue_escaped, id: m.id, group: m.group }) }, String(m.id)) },
    { key: 'queue', label: t('q.name'), kind: 'name', cell: m => queueLink(m.queue, m.queue_escaped, { ...carried(query), show: m.state }) },
    { key: 'body', label: t('msg.body'), kind: 'wide', cell: bodyLine },
    { key: 'state', label: t('c.state'), kind: 'n', cell: m => t(`st.${m.state}`) },
    { key: 'since', label: t('msg.since'), kind: 'n', cell: m => time(m.enqueued, now, true) },
  ];
  const options = { key: (/** @type {Message} */ m) => m.id, label: t('q.messages'), stack: true };
  return [
    wordSelectors(query).search && unreadNotice(unread),
    messages.length
      ? [h('p.under', t('q.matching', { n: messages.length, all: searched })), table(columns, messages, options)]
      : h('p.none.name', t('q.nohit', { filter: query.search || query.class, n: searched }), !next && query.search && widenHint(query)),
    next && h('p.after', h('a', { id: 'next', href: link(null, { after: next }) }, t('q.goon'))),
  ];
}

page({
  name: 'search',
  once: true,
  /** @param {Query} query */
  async load(query) {
    const selectors = { ...wordSelectors(query), class: query.class };
    if (!selectors.search && !selectors.class) return [false];
    return [await orRefusal(searchAll({ ...selectors, after: query.after, limit: 50 }))];
  },
  /** @type {(loaded: [Found | false], query: Query) => unknown} */
  draw: ([found], query) => [
    h('div.bar', h('h1', t('find.title')), search(t('find.field.queued'), 'search')),
    h('p.under', t('find.about'), ' ', a('job-log', carried(query), t('find.log'))),
    query.search && h('p.under', wordsNotice(query)),
    classNotice(query.class),
    found && results(found, query),
  ],
});
