// @ts-check
// Messages that wait for another attempt, grouped by error
import { h, t, a, time, queueLink } from './base.js';
import { get } from './api.js';
import { page, search, blank, now, summary } from './shell.js';
import { errorButtons, errorMessages, loadErrorMessages } from './error_messages.js';
import { classOf } from './job.js';
import { classLines, classNotice, countOf, matchingRows, openRow, partOf, rowKey, rowToggle, soleClass } from './breakdown.js';
import { failedViews, filterNotice } from './failed_views.js';

/** @typedef {import('./breakdown.js').Row & {attempt: number, next_due: string, sample: number}} Group */
/** @typedef {import('./breakdown.js').RowQuery & {text?: string, after?: string}} Query */

const MAX_GROUPS = 100;
/** @type {(groups: Group[]) => number} */
const sum = groups => groups.reduce((n, group) => n + group.count, 0);

/**
 * A group's row. list has the group's messages if it is open.
 * @type {(group: Group, list: unknown, query: Query) => Node}
 */
function row(group, list, query) {
  /** @type {import('./error_messages.js').View} */
  const view = { state: 'retrying', verbs: ['retry', 'bury', 'delete'] };
  const name = group.queue_escaped,
    chosen = group.only,
    part = partOf(group, soleClass(group, chosen));
  return h(
    list ? 'li.open' : 'li',
    { 'data-key': rowKey(group) },
    h('b.count', countOf(part)),
    h(
      'div.what',
      rowToggle(group, !!list),
      h(
        'p',
        classOf(soleClass(group, chosen)),
        queueLink(group.queue, name, { show: 'delayed' }),
        ` · ${t('retry.attempt', { n: group.attempt })} · ${t('retry.next')} `,
        time(group.next_due, now, true),
        !chosen && [' · ', a('message', { name, id: group.sample }, t('d.sample'))],
      ),
    ),
    h('div.buttons', errorButtons(group, view, part)),
    classLines(group, chosen, one => errorButtons(group, view, one, {}, '.link')),
    list && errorMessages(group, view, list, query),
  );
}

page({
  name: 'retries',
  /** @param {Query} query */
  load: async query => {
    /** @type {{retries: Group[]}} */
    const all = await get('retries', { limit: 1000 });
    const open = openRow(matchingRows(all.retries, query), query);
    return [all, open && (await loadErrorMessages(open, 'retrying', query))];
  },
  /** @type {(loaded: [{retries: Group[], next?: string, partial?: boolean}, unknown], query: Query) => unknown} */
  draw([{ retries, next, partial }, list], query) {
    if (!retries.length && partial) return blank(t('retry.partial'), t('retry.partial.more'), failedViews('retries'));
    if (!retries.length) return blank(t('retry.none'), t('retry.none.more'), failedViews('retries'));
    const found = matchingRows(retries, query),
      open = openRow(found, query),
      rows = found.slice(0, MAX_GROUPS).map(group => row(group, group === open && list, query));
    return [
      h('div.bar', h('h1', t('retry.count', { n: next ? summary.retrying : sum(retries) })), search(t('d.filter'))),
      failedViews('retries'),
      partial && h('p.caution', t('retry.partial')),
      classNotice(query.class),
      filterNotice('retries', query, !!next),
      h(
        'div',
        found.length > MAX_GROUPS && h('p.under', t('d.first', { n: MAX_GROUPS, all: found.length })),
        found.length ? h('ul.errors.retries', { 'data-live': 'retries' }, rows) : h('p.none', t('d.nomatch', { filter: query.filter || query.class })),
      ),
    ];
  },
});
