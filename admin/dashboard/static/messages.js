// @ts-check
// The messages on a queue's page: states, backlog by job class, search and bulk actions
import { h, t, a, num, link } from './base.js';
import { countMessages, recentBacklog, recentMessages } from './api.js';
import { search, can } from './shell.js';
import { byID, messageTable } from './lists.js';
import { exported } from './action.js';
import { unreadNotice } from './preview.js';
import { backlogTable, classNotice, partButtons } from './breakdown.js';
import { widenHint, wordSelectors, wordsNotice } from './words.js';

/** @typedef {'ready' | 'reserved' | 'delayed' | 'dead'} State */
/** @typedef {{name: string, name_escaped: string} & Record<State, number>} Queue */
/** @typedef {{name: string, show?: State, filter?: string, search?: string, case?: string, class?: string, group?: string, batch?: string, after?: string}} Query */
/** @typedef {{messages: unknown[], searched: number, unread?: number, next?: string, error?: string, backlog?: Parameters<typeof backlogTable>[0]}} Listing */

/** @type {State[]} */
const STATES = ['ready', 'reserved', 'delayed', 'dead'];

/**
 * The selectors that are set. filter matches bytes of the body, and search whole words of the job.
 * @type {(query: Query) => Record<string, string | boolean | undefined>}
 */
const selectorsOf = query => Object.fromEntries(Object.entries({ ...wordSelectors(query), filter: query.filter, class: query.class, group: query.group, batch: query.batch }).filter(([, value]) => value));

/**
 * Whether the user has narrowed the page by a selector, or by the tab of another state.
 * @type {(query: Query) => boolean}
 */
export const isNarrowed = query => (query.show || 'ready') !== 'ready' || Object.keys(selectorsOf(query)).length > 0;

let lastScan = { name: '', state: '', backlog: null };

/**
 * A slow scan must not keep the queue's controls from appearing. The previous result stands in until a later refresh.
 * @param {string} name
 * @param {string} state
 */
function backlogIfQuick(name, state) {
  if (lastScan.name !== name || lastScan.state !== state) lastScan = { name, state, backlog: null };
  const scan = lastScan,
    scanned = recentBacklog(name, state).catch(() => null).then((/** @type {any} */ backlog) => (scan.backlog = backlog));
  return Promise.race([scanned, new Promise(resolve => setTimeout(resolve, 2000, scan.backlog))]);
}

/**
 * The first state in which the query finds a member of its batch. Errors are left to the listing that follows.
 * @type {(query: Query) => Promise<State>}
 */
async function stateOfMembers(query) {
  for (const state of STATES) {
    const list = await recentMessages(query.name, { state, ...selectorsOf(query), limit: 20 }).catch(() => null);
    if (list?.messages.length) return state;
  }
  return 'ready';
}

/** @type {(query: Query) => Promise<Listing | false>} */
export async function loadMessages(query) {
  if (query.batch && !query.show) {
    // Keep the tab in the URL, so that neither a refresh nor the next page changes it.
    const opened = location.href;
    query.show = await stateOfMembers(query);
    if (location.href === opened) history.replaceState(history.state, '', link(null, { show: query.show }));
  }

  const state = query.show || 'ready',
    selectors = selectorsOf(query),
    whole = !Object.keys(selectors).length && STATES.includes(state);
  return recentMessages(query.name, { state, ...selectors, after: query.after, limit: 20 }).then(
    async list => ({ ...list, backlog: whole && list.messages.length > 0 && (await backlogIfQuick(query.name, state)) }),
    e => {
      if (e.status === 400) return { messages: [], searched: 0, error: e.message };
      if (e.status === 401) return false; // -insecure shows statistics without a login, but no messages
      throw e;
    },
  );
}

/**
 * The buttons for the messages with the given ids, or for all that match the query.
 * @type {(queue: Queue, list: Listing, query: Query, part: import('./breakdown.js').Part, ids: string[] | null, kind?: string) => unknown}
 */
function actions(queue, list, query, part, ids, kind) {
  const state = query.show || 'ready',
    selectors = selectorsOf(query),
    { filter: text, ...others } = selectors,
    described = ids ? [['', t('ask.chosen', { n: ids.length })]] : [text && [t('msg.text'), t('ask.body', { x: text })], others.search && [t('nav.search'), t(others.ignore_case ? 'ask.words' : 'ask.words.case', { x: others.search })]];
  const target = {
    name: queue.name_escaped,
    queue: queue.name,
    state,
    filter: [query.group && [t('g.group'), query.group], query.batch && [t('b.batch'), query.batch], ...described].filter(Boolean),
    searches: !!others.search,
    chosenFrom: ids && list,
    send: ids ? byID(ids, query.group) : Object.keys(selectors).length ? { filter: { text, ...others } } : undefined,
  };
  const run = state === 'dead' ? 'redrive' : 'rundelayed';
  const verbs = state === 'reserved' ? ['release'] : state === 'ready' ? ['move', 'delete'] : [run, 'move', 'delete'];
  return can('maintain', queue.name) && partButtons(verbs, target, part, kind);
}

/**
 * Says how the search text is matched, and links to the other ways.
 * @type {(query: Query) => unknown}
 */
function searchNotice(query) {
  const { filter, search: words } = query;
  if (filter) return h('p.under', t('find.bytes'), ' ', a(null, { filter: null, search: filter, after: null }, t('find.as.words')));
  const ways = [a(null, { filter: words, search: null, after: null }, t('find.as.bytes')), ' · ', a('search', { search: words, case: query.case, class: query.class }, t('find.title'))];
  return words && h('p.under', wordsNotice(query), ' · ', ways);
}

/** @type {(queue: Queue, list: Listing, query: Query) => Node} */
export function messageSection(queue, list, query) {
  const state = query.show || 'ready',
    matching = { state, ...selectorsOf(query) },
    [selected] = Object.values(selectorsOf(query)),
    scans = query.filter || query.search || query.class || query.batch;
  const tabs = STATES.map(s =>
    h('a', { id: `s-${s}`, href: link(null, { show: s === 'ready' && !query.batch ? null : s, after: null }), 'aria-current': s === state ? 'true' : null }, t(`st.${s}`), ' ', !selected && h('b', num(queue[s]))),
  );
  /** @type {(ids: string[] | null, n: number) => unknown} */
  const act = (ids, n) => actions(queue, list, query, { count: n }, ids);
  /** @type {(onProgress: unknown) => Promise<number>} */
  const count = async onProgress => (selected ? (await countMessages(queue.name_escaped, matching, onProgress)).count : queue[state]);
  const results = () => {
    if (list.error) return h('p.caution', list.error);
    if (list.messages.length)
      return [
        h('p.under', t(scans ? 'q.matching' : 'q.shown', { n: list.messages.length, all: list.searched })),
        messageTable(queue, state, list, act, count),
      ];
    if (!scans && !list.next) return h('p.none', t('q.nothing'));
    return h('p.none.name', t(query.batch && selected === query.batch ? 'b.nohit' : 'q.nohit', { filter: selected, n: list.searched }), list.next ? [' ', h('a', { id: 'next', href: link(null, { after: list.next }) }, t('q.goon'))] : query.search && widenHint(query));
  };
  return h(
    'section',
    h(
      'div.bar',
      h('nav.tabs', { 'aria-label': t('q.messages'), 'data-live': 'states' }, tabs),
      queue[state] > 0 && exported(queue.name_escaped, matching, `${queue.name}-${state}.ndjson`),
      query.filter ? search(t('q.search')) : search(t('find.field'), 'search'),
    ),
    query.group && h('p.under.name', h('b', t('g.only', query)), ' ', h('a', { id: 'ungroup', href: link(null, { group: null, after: null }) }, t('g.all'))),
    query.batch && h('p.under.name', h('b', t('b.only', query)), ' ', a(null, { batch: null, after: null }, t('g.all'))),
    classNotice(query.class),
    searchNotice(query),
    'search' in matching && !list.error && unreadNotice(list.unread),
    list.backlog && backlogTable(list.backlog, part => actions(queue, list, query, part, null, '.link')),
    results(),
  );
}
