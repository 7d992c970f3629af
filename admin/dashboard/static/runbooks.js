// @ts-check
// Links from problems to the manual. TestPrintedLinks checks each page and anchor that this file names.
import { h, t, link } from './base.js';

/**
 * @typedef {object} Problem
 * @property {string} kind
 * @property {string} [queue]
 * @property {string} [cause]
 * @property {number} [free_bytes]
 * @property {boolean} [disconnected]
 */

/** @type {Record<string, string>} */
const RUNBOOKS = {
  batch_memory: 'docs/alerts.md#qserverenqueuesrefused',
  callbacks_waiting: 'docs/alerts.md#qservercallbackswaiting',
  certificate: 'docs/alerts.md#qservercertificateexpiring',
  class_failing: 'docs/alerts.md#qserverclassfailing',
  clock: 'docs/alerts.md#qserverclockoffset',
  connections: 'docs/limits.md#connections',
  corrupt: 'docs/alerts.md#qserverdamaged',
  damaged: 'docs/alerts.md#qserverdamaged',
  dead: 'docs/alerts.md#qserverdeadletters',
  differs: 'docs/alerts.md#qservernodediffers',
  disk: 'docs/alerts.md#qservernotwritable',
  expired: 'docs/alerts.md#qserverexpiring',
  expired_early: 'docs/alerts.md#qserverexpiring',
  failing: 'docs/alerts.md#qserverfailing',
  follower: 'docs/alerts.md#qserverreplicadelayed',
  growing: 'docs/alerts.md#qserveroldmessages',
  held: 'docs/alerts.md#qservergroupsheld',
  leader_changes: 'docs/alerts.md#qserverleaderchanges',
  memory: 'docs/capacity.md#memory',
  no_leader: 'docs/recovery.md#cluster-failures',
  no_worker: 'docs/alerts.md#qservernoworker',
  out_of_memory: 'docs/capacity.md#memory',
  overdue: 'docs/alerts.md#qserverstuck',
  pair: 'docs/alerts.md#qserverpairbroken',
  paused: 'docs/alerts.md#qserverpaused',
  refused: 'docs/alerts.md#qserverenqueuesrefused',
  reload: 'docs/alerts.md#qserverreloadfailed',
  slow_disk: 'docs/alerts.md#qserverdiskslow',
  store_wait: 'docs/alerts.md#workers-that-wait-for-a-store',
  stuck: 'docs/alerts.md#qserverstuck',
  unreachable: 'docs/alerts.md#qserverdown',
  unreadable: 'docs/alerts.md#qserverqueuestopped',
  unencrypted: 'docs/security.md#shared-secret-and-server-token',
  unsafe_acks: 'docs/alerts.md#qserverunsafeacks',
};

/** @type {(problem: Problem) => string} */
const runbookOf = ({ kind, queue, cause, free_bytes, disconnected }) => {
  if (cause === 'files_removed') return 'docs/recovery.md#files-removed-while-the-server-runs';
  if (kind === 'disk' && free_bytes) return 'docs/alerts.md#qserverdiskfull';
  if (kind === 'follower' && disconnected) return 'docs/alerts.md#qserverreplicagone';
  if (kind === 'unreadable' && !queue) return RUNBOOKS.damaged;
  return RUNBOOKS[kind] ?? 'docs/alerts.md#problems'; // A newer leader may know more kinds.
};

/**
 * The address of a file of the manual, with any anchor. It is relative, because a proxy may add a path prefix.
 * @type {(reference: string) => string}
 */
const addressOf = reference => {
  const [page, anchor] = reference.split('.md');
  return link(page) + anchor;
};

/** @type {(reference: string, label: string) => Node} */
export const manualLink = (reference, label) => h('a', { href: addressOf(reference) }, label);

/** @type {(problem: Problem) => Node} */
export const runbook = problem => h('a.runbook', { href: addressOf(runbookOf(problem)) }, t('go.runbook'));

/**
 * The runbook for a request that failed because the server or its leader is unavailable
 * @type {(error: {code?: string}) => Node}
 */
export const outageRunbook = ({ code }) =>
  runbook({ kind: code === 'no_leader' || code === 'leader_changing' ? 'no_leader' : 'unreachable' });

/** Matches a file of the manual, with an anchor after it or a quoted heading before it */
const MENTION = /(?<![^\s(])(?:"([\w ]+)" in )?(docs\/[\w/-]+\.md(?:#[\w-]+)?)/g;

/**
 * Turns the mentions of the manual in a server's own text into links. Do not pass users' text, such as a job's error.
 * @type {(text?: string) => (string | Node)[]}
 */
export const withManualLinks = (text = '') => {
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(MENTION)) {
    const [mention, heading, reference] = match;
    const anchor = heading ? `#${heading.toLowerCase().replaceAll(' ', '-')}` : '';
    parts.push(text.slice(end, match.index), h('a', { href: addressOf(reference + anchor) }, mention));
    end = match.index + mention.length;
  }
  return [...parts, text.slice(end)];
};
