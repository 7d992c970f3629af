// @ts-check
// Detects that a message has been replaced since its page was loaded: by its job key, or by a worker's cas.
import { t } from './base.js';
import { get, of } from './api.js';

/** @typedef {{id: number, state: string, key?: string, group?: string, [field: string]: unknown}} Message */

/** A replacement may keep the ID, and change only the other fields. */
const CONTENT = ['id', 'body_base64', 'size', 'flags', 'priority', 'expires', 'lease_ms', 'trace', 'group_limit'];

/** @type {(path: string, query?: object) => Promise<Message | null>} */
export const find = (path, query) => get(path, query).catch(e => (e.status === 404 ? null : Promise.reject(e)));

/**
 * Returns the message as it is now or, if it has gone, the one that has its job key.
 * @type {(name: string, m: Message) => Promise<Message | null>}
 */
async function currentOf(name, m) {
  const same = await find(of(name, `/messages/${m.id}`), { group: m.group });
  if (same || !m.key) return same;

  const holder = await find(of(name, '/keys'), { key: m.key });
  return holder && find(of(name, `/messages/${holder.id}`));
}

/**
 * Fails if m has been replaced. The error's field `newer` is the message that has replaced it.
 * @type {(name: string, m: Message) => Promise<void>}
 */
export async function refuseIfReplaced(name, m) {
  const newer = await currentOf(name, m);
  if (newer && CONTENT.some(field => newer[field] !== m[field])) {
    throw Object.assign(Error(t('run.replaced')), { newer });
  }
}
