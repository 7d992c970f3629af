// @ts-check
// The busiest message groups of a queue, and the choice of one
import { h, t, a, num, time, link } from './base.js';
import { now } from './shell.js';
import { table } from './table.js';
import { limitText } from './lists.js';

/** @typedef {{id: number, due: string, error?: string}} Hold */
/** @typedef {{group: string, group_limit: string, ready: number, partial?: boolean, reserved: number, full?: boolean, resting?: boolean, held_by?: Hold}} Group */

/** @type {(name: string, group: Group) => unknown} */
function state(name, { full, resting, held_by: hold }) {
  if (!hold) return (full || resting) && h('span.badge.plain', t(full ? 'g.full' : 'g.rests'));
  return [
    h('span.badge.wait', t('g.held')),
    ' ',
    a('message', { name, id: hold.id }, `${t('msg.id')} ${hold.id}`),
    ` · ${t('msg.due')} `,
    time(hold.due, now, true),
    h('span.cut', hold.error?.trim().split('\n', 1)[0]),
  ];
}

/**
 * name is the queue's, percent-encoded.
 * @type {(name: string, list: {groups: Group[], complete: boolean}, chosen?: string) => Node}
 */
export function groupSection(name, { groups, complete }, chosen) {
  /** @type {(group: string) => string} */
  const only = group => link(null, { group, after: null });
  const field = h('input', { type: 'search', id: 'group', 'aria-label': t('g.find'), placeholder: t('g.find'), value: chosen, autocomplete: 'off', spellcheck: 'false' });
  /** @type {{key: string, label: string, kind?: string, cell: (group: Group) => unknown}[]} */
  const columns = [
    { key: 'group', label: t('g.group'), kind: 'name', cell: g => h('a', { href: only(g.group), 'aria-current': g.group === chosen ? 'true' : null }, g.group) },
    { key: 'ready', label: t('q.ready'), kind: 'n', cell: g => (g.partial ? t('g.least', { n: g.ready }) : num(g.ready)) },
    { key: 'reserved', label: t('st.reserved'), kind: 'n', cell: g => num(g.reserved) },
    { key: 'limit', label: t('g.limit'), kind: 'n', cell: g => limitText(g.group_limit) },
    { key: 'state', label: t('c.state'), kind: 'wide', cell: g => state(name, g) },
  ];
  const options = { key: (/** @type {Group} */ g) => g.group, label: t('g.title'), stack: true };
  return h(
    'section.groups',
    h('div.bar', h('h2', t('g.title')), h('form.search', { role: 'search', 'aria-label': t('g.title'), onsubmit: () => location.assign(only(field.value)) }, field)),
    !complete && h('p.under', t('g.more')),
    table(columns, groups, options),
  );
}
