// @ts-check
// The explanations that the Retries, Failures and Dead letters pages share
import { h, t, a } from './base.js';

/** @typedef {'retries' | 'failures' | 'dead'} View */

/** @type {View[]} */
const VIEWS = ['retries', 'failures', 'dead'];

/**
 * Says what each of the three pages holds, and links to them.
 * @type {(here: View) => Node}
 */
export const failedViews = here =>
  h(
    'ul.views',
    VIEWS.map(view => h('li', { 'aria-current': view === here ? 'page' : null }, view === here ? h('b', t(`nav.${view}`)) : a(view, {}, t(`nav.${view}`)), ' ', h('small', t(`about.${view}`)))),
  );

/**
 * Says what the page's filter does not cover, and links to the search that does. Only the job log has the jobs of handled failures.
 * @type {(here: View, query: {filter?: string, class?: string}, partial: boolean) => unknown}
 */
export function filterNotice(here, query, partial) {
  const search = query.filter?.trim();
  const searchPage = here === 'failures' ? 'job-log' : 'search';
  return [
    partial && h('p.caution', t('d.partial')),
    search && h('p.under.name', t('d.scope'), ' ', a(searchPage, { search, class: query.class }, t('d.jobs', { search }))),
  ];
}
