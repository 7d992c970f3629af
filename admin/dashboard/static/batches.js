// @ts-check
// The unfinished batches of all queues, or of one. A callback's queue need not exist yet.
import { h, t, link } from './base.js';
import { after, get, of } from './api.js';
import { page, blank } from './shell.js';
import { batchTable } from './batch.js';

/** @typedef {import('./batch.js').Batches} Batches */

/** @type {(error: {status?: number}) => Promise<Batches>} */
const noneOnOlderLeader = error => (error.status === 404 ? Promise.resolve({ batches: [] }) : Promise.reject(error));

page({
  name: 'batches',
  /** @param {{name?: string, after?: string}} query */
  load(query) {
    const path = query.name ? of(query.name, '/batches') : 'batches';
    return get(path, { after: query.after }).catch(noneOnOlderLeader);
  },
  /** @param {Batches} list */
  draw(list) {
    if (!list.batches.length)
      return blank(t('b.none'), t('r.none.more'), h('pre', 'qserver put reports finish -callback import7'));

    return [
      h('h1', t('b.title')),
      batchTable(list.batches),
      list.next && h('p.after', h('a', { id: 'next', href: link(null, { after: after(list) }) }, t('list.next'))),
    ];
  },
});
