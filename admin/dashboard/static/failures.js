// @ts-check
// Failures that a framework has handled itself, grouped by job class and error. Their messages are gone, so there are no actions.
import { h, t, num, time, link, ms, queueLink } from './base.js';
import { get } from './api.js';
import { page, search, lamp, blank, now } from './shell.js';
import { classOf } from './job.js';
import { classNotice, matchingRows } from './breakdown.js';
import { failedViews, filterNotice } from './failed_views.js';

/** @typedef {{id: string, queue: string, queue_escaped: string, class?: string, error: string, last_error: string, count: number, first: string, last: string}} Group */
/** @typedef {{group?: string, filter?: string, class?: string}} Query */

const MAX_GROUPS = 100;

/**
 * A group's row. An open one shows its latest error in full.
 * @type {(group: Group, open: boolean) => Node}
 */
const row = (group, open) =>
  h(
    open ? 'li.open' : 'li',
    { 'data-key': group.id },
    h('b.count', num(group.count)),
    h(
      'div.what',
      h('a.row', { id: `e-${group.id}`, href: link(null, { group: open ? null : group.id }), 'aria-expanded': String(open) }, group.error || t('d.silent')),
      h('p', classOf(group.class), queueLink(group.queue, group.queue_escaped), ' · ', time(group.first, now), group.count > 1 && [' – ', time(group.last, now)]),
    ),
    h('div.buttons', now - ms(group.last) < 6e4 && h('span.badge.wait', t('d.growing'))),
    open && h('div.inside', h('h2', t('f.latest'), ' · ', time(group.last, now, true)), h('pre.error', group.last_error || t('d.silent'))),
  );

page({
  name: 'failures',
  load: () => get('failures', { limit: 1000 }),
  /** @type {(loaded: {failures: Group[], next?: string}, query: Query) => unknown} */
  draw({ failures, next }, query) {
    if (!failures.length) return blank([lamp('go'), t('f.none')], t('f.about'), failedViews('failures'));
    const found = matchingRows(failures, query).filter(group => !query.class || group.class === query.class),
      rows = found.slice(0, MAX_GROUPS).map(group => row(group, group.id === query.group)),
      n = failures.reduce((sum, group) => sum + group.count, 0);
    return [
      h('div.bar', h('h1', t('f.count', { n, groups: failures.length })), search(t('d.filter'))),
      failedViews('failures'),
      classNotice(query.class),
      filterNotice('failures', query, !!next),
      h(
        'div',
        found.length > MAX_GROUPS && h('p.under', t('d.first', { n: MAX_GROUPS, all: found.length })),
        found.length ? h('ul.errors.handled', { 'data-live': 'failures' }, rows) : h('p.none', t('d.nomatch', { filter: query.filter || query.class })),
      ),
    ];
  },
});
