// @ts-check
// The unfinished batches of all queues, or of one. A callback's queue need not exist yet.
// With ?dead=ID, the page instead shows the queues that have dead members of that batch.
import { h, t, tx, link, params, queueLink } from './base.js';
import { after, countMessages, get, of } from './api.js';
import { page, blank, can } from './shell.js';
import { batchTable } from './batch.js';

/** @typedef {import('./batch.js').Batches} Batches */

/** @typedef {{name: string, name_escaped: string, count: number}} DeadMembers */

/**
 * A batch does not know where its dead members are, so this counts them in each queue that has dead letters.
 * @type {(batch: string) => Promise<DeadMembers[]>}
 */
async function findDeadMembers(batch) {
  const found = [];
  let list;
  do {
    list = await get('queues', { limit: 1000, after: list && after(list) });
    for (const queue of list.queues) {
      if (!queue.dead || !can('see', queue.name)) continue;

      const { count } = await countMessages(queue.name_escaped, { state: 'dead', batch }, () => {});
      if (count) found.push({ ...queue, count });
    }
  } while (list.next);
  return found;
}

/** @type {(queues: DeadMembers[], batch: string) => unknown} */
function deadMemberList(queues, batch) {
  const lines = queues.map(q => {
    const queue = queueLink(q.name, q.name_escaped, { batch, show: 'dead' });
    return h('p.under.name', tx('b.wait.members', { n: q.count, queue }));
  });
  return [h('h1', t('b.dead.title', { id: batch })), lines.length ? lines : h('p.none', t('b.dead.none'))];
}

page({
  name: 'batches',
  get once() {
    return 'dead' in params(); // Live updates must not repeat the search.
  },
  /** @param {{name?: string, after?: string, dead?: string}} query */
  async load(query) {
    if (query.dead) return findDeadMembers(query.dead);

    const path = query.name ? of(query.name, '/batches') : 'batches';
    return get(path, { after: query.after });
  },
  /** @type {(list: Batches | DeadMembers[], query: {dead?: string}) => unknown} */
  draw(list, query) {
    if (Array.isArray(list)) return deadMemberList(list, String(query.dead));
    if (!list.batches.length)
      return blank(t('b.none'), t('r.none.more'), h('pre', 'qserver put reports finish -callback import7'));

    return [
      h('h1', t('b.title')),
      batchTable(list.batches),
      list.next && h('p.after', h('a', { id: 'next', href: link(null, { after: after(list) }) }, t('list.next'))),
    ];
  },
});
