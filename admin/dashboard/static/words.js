// @ts-check
// Search by whole words. It ignores case unless the page's URL has case=match.
import { t, a } from './base.js';

/** @typedef {{search?: string, case?: string}} Query */

/** @type {(query: Query) => boolean} */
export const matchesCase = query => query.case === 'match';

/**
 * The API's selectors for the page's search. Listings, counts, downloads and actions all use these.
 * @type {(query: Query) => {search?: string, ignore_case?: true}}
 */
export function wordSelectors(query) {
  const search = query.search?.trim();
  if (!search) return {};
  return matchesCase(query) ? { search } : { search, ignore_case: true };
}

/**
 * Says how words are matched, and links to the other way.
 * @type {(query: Query) => unknown}
 */
export const wordsNotice = query =>
  matchesCase(query)
    ? [t('find.words.case'), ' ', a(null, { case: null, after: null }, t('find.as.anycase'))]
    : [t('find.words'), ' ', a(null, { case: 'match', after: null }, t('find.as.case'))];

/**
 * Says how to widen a search by words that found nothing.
 * @type {(query: Query) => unknown}
 */
export const widenHint = query => [' ', t('find.widen'), matchesCase(query) && [' ', t('find.widen.case')]];
