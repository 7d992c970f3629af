// @ts-check
// The editor of a message's body. The server replaces the version that the user has seen, or changes nothing.
import { h, t, link, $ } from './base.js';
import { send } from './api.js';
import { ask } from './action.js';
import { draft, isJSON } from './draft.js';

/** @typedef {{id: number, state: string, group?: string, group_limit?: string, version?: string, literal?: boolean, batch?: string, batch_result?: object}} Message */

/**
 * Says why a message whose body is text cannot be edited, if it cannot.
 * @type {(m: Message) => string | false}
 */
export function whyNotEditable(m) {
  if (m.batch || m.batch_result) return t('b.noedit');
  if (m.state === 'reserved') return t('msg.running');
  if (!m.literal) return t('msg.encoded');
  return m.group_limit === 'ordered' && m.state !== 'dead' && t('msg.ordered');
}

/**
 * @param {{name: string, name_escaped: string}} queue
 * @param {Uint8Array} body
 * @param {boolean} json whether the body is shown as JSON
 * @param {() => Message} seen returns the newest version of the job that the user has been shown
 * @param {() => Promise<void>} showNewer shows a job that has replaced that one, and then fails
 * @returns {Node}
 */
export function editor(queue, body, json, seen, showNewer) {
  const original = draft(body, json);
  const text = h('textarea', { rows: 16, spellcheck: 'false', 'aria-label': t('msg.body') });
  const warning = h('p.caution', { role: 'status' });
  text.value = original.text;

  // The dedup ID belongs to a text, so that the server recognizes a second press after a lost response.
  const newDedupID = () => `edit-${crypto.getRandomValues(new BigUint64Array(1))}`;
  let dedup = newDedupID();
  text.addEventListener('input', () => {
    dedup = newDedupID();
    warning.textContent = json && !isJSON(original.restore(text.value).trimStart()) ? t('msg.bad') : '';
  });

  /** @type {(method: string, path: string, request: object) => Promise<unknown>} */
  const submit = (method, path, request) =>
    send(method, path, request).catch(async e => {
      if (e.away) throw Error(e.message || t('run.again'));
      if (e.status !== 409) throw e;
      await showNewer();
      throw Error(t('run.refused', { why: e.message }));
    });

  const confirm = () => {
    if ($('dialog[open]')) return;

    const { id, state, group, version } = seen();
    const message = { body: original.restore(text.value), replaces: version, group, dedup };
    const after = link('queue', { name: queue.name_escaped });
    const wording = state === 'dead' ? { then: 'edit.dead', confirmLabel: t('do.replace.dead') } : { confirmLabel: t('do.replace') };
    ask('edit', { id: String(id), name: queue.name_escaped, queue: queue.name, message, submit, after, ...wording });
  };

  return h(
    'div.edit',
    text,
    original.cr && h('p.under', t('msg.cr', { cr: original.cr })),
    warning,
    h(
      'p.buttons',
      h('button.primary', { type: 'button', onclick: confirm }, t('msg.edited')),
      h('button', { type: 'button', onclick: () => location.reload() }, t('do.cancel')),
    ),
  );
}
