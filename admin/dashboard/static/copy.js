// @ts-check
// Enqueues an edited copy of a message, which keeps all that was not edited.
import { t, when } from './base.js';
import { get, of, send } from './api.js';
import { byID } from './lists.js';
import { find, refuseIfReplaced } from './newer.js';

/**
 * @typedef {{id: number, state: string, flags: number, priority: number, due?: string, expires?: string, lease_ms?: number,
 *   trace?: string, group?: string, group_limit?: string, key?: string, version?: string, batch?: string,
 *   batch_result?: object}} Original
 * @typedef {'none' | 'free' | 'replace' | 'taken'} KeyUse
 */

const LONGEST_TTL = '36500d';

/**
 * A copy cannot carry a batch's result. It could join a batch, but that would count the original as removed, and fail.
 * @type {(m: Original) => boolean}
 */
export const canCopy = m => !m.batch && !m.batch_result;

/**
 * Finds out what becomes of the job key. An enqueue with a key replaces the job that has it, which may only be the original.
 * @type {(name: string, m: Original, drops: boolean) => Promise<KeyUse>}
 */
async function keyUseOf(name, m, drops) {
  if (!m.key) return 'none';

  const holder = await find(of(name, '/keys'), { key: m.key });
  if (!holder) return 'free';
  return drops && holder.id === m.id && holder.state !== 'reserved' ? 'replace' : 'taken';
}

/**
 * Returns the copy's delay and TTL at the server's time now. The queue's defaults would apply to a field that is left out.
 * @type {(m: Original, now: number, queueHasTTL: boolean) => {delay: string, ttl?: string}}
 */
function timesOf(m, now, queueHasTTL) {
  const delay = `${m.due ? Math.max(0, Date.parse(m.due) - now) : 0}ms`;
  if (m.expires && m.state !== 'dead') return { delay, ttl: `${Math.max(0, Date.parse(m.expires) - now)}ms` };

  // Like a redriven job, the copy of a dead letter does not expire. The API has no TTL that means never.
  return queueHasTTL ? { delay, ttl: LONGEST_TTL } : { delay };
}

/**
 * Returns what the dialog of ask('edit') needs: notes for the user, the message to enqueue, and a function that sends it.
 * @param {string} name the queue's escaped name
 * @param {Original} m
 * @param {string} body
 * @param {boolean} drops whether the original is to be removed
 */
export async function planCopy(name, m, body, drops) {
  if (!canCopy(m)) throw Error(t('b.noedit'));
  if (drops) await refuseIfReplaced(name, m);

  const [summary, settings, keyUse] = await Promise.all([get('summary'), get(of(name, '/settings')), keyUseOf(name, m, drops)]);
  const clockOffset = summary.now_ms - Date.now();
  const queueHasTTL = /^[\d.]*[1-9]/.test(settings.ttl?.value ?? '');

  const message = () => ({
    body,
    flags: m.flags,
    priority: m.priority,
    trace: m.trace,
    group: m.group,
    group_limit: m.group_limit,
    ...timesOf(m, Date.now() + clockOffset, queueHasTTL),
    ...(m.lease_ms && { lease: `${m.lease_ms}ms` }),
    ...(keyUse === 'replace' && { key: m.key, replaces: m.version }), // A leader before 1.8 gives no version.
    ...(keyUse === 'free' && { key: m.key, unique: true }),
  });

  /** @type {(method: string, path: string, copy: {ttl?: string}) => Promise<{ids: number[]}>} */
  const submit = async (method, path, copy) => {
    if (copy.ttl === '0ms') throw Error(t('run.expired'));

    // While the dialog was open, a producer may have enqueued a newer job with the key, which must not be replaced.
    if (drops) await refuseIfReplaced(name, m);
    if ((await keyUseOf(name, m, drops)) !== keyUse) throw Error(t('run.keychanged'));

    const response = await send(method, path, copy).catch(async e => {
      if (drops && e.status === 409) await refuseIfReplaced(name, m);
      throw e;
    });
    if (response.ids?.[0] === 0) throw Error(t('run.keychanged')); // nothing was stored, so the original must stay
    return response;
  };

  // A replacement may keep the original's ID, so a deletion could remove the copy.
  const deletes = drops && keyUse !== 'replace';
  const deleteOriginal = () => send('POST', of(name, '/actions'), { do: 'delete', state: m.state, ...byID([m.id], m.group), expect: 1 });

  const notes = [
    m.due && Date.parse(m.due) > summary.now_ms && t('then.due', { at: when(m.due, summary.now_ms) }),
    keyUse === 'taken' && t('then.nokey'),
    keyUse === 'replace' && t('then.replace', { id: String(m.id) }),
    deletes && t('then.drop', { id: String(m.id) }),
  ];
  return { notes: notes.filter(Boolean), message, submit, next: deletes && deleteOriginal };
}
