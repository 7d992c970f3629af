// @ts-check
// The Job log page's form for a period, an outcome and an error. The URL holds times in UTC, so a link means the same in every zone.
import { h, t, texts, link, zone } from './base.js';
import { now } from './shell.js';

/** @typedef {{since?: string, until?: string, outcome?: string, error?: string}} Filter */

const ANY_FAILURE = 'failed,handled,dead,abandoned';
const RFC_3339 = /^\d{4}-\d\d-\d\dT.*(Z|[+-]\d\d:\d\d)$/;
const LOCAL_TIME = /^(\d{4}-\d\d-\d\d)?(?:(?:^|[ T])(\d\d?:\d\d)(:\d\d)?)?$/;

/**
 * Formats a time in the browser's zone, as in 2026-03-01 14:00:00.
 * @type {(at: Date) => string}
 */
const localText = at => new Date(+at - at.getTimezoneOffset() * 6e4).toISOString().slice(0, 19).replace('T', ' ');

/** @type {(value?: string) => string} */
const toField = (value = '') => (RFC_3339.test(value) && Date.parse(value) ? localText(new Date(value)).replace(/:00$/, '') : value);

/**
 * The date for a time of day, as in qserver history: its first occurrence after start, or without one its latest so far.
 * @type {(time: string, start?: string) => string}
 */
function dateFor(time, start = '') {
  const startMs = RFC_3339.test(start) && Date.parse(start);
  const day = new Date(startMs || now);
  const passed = time <= localText(day).slice(11);
  if (startMs && passed) day.setDate(day.getDate() + 1);
  if (!startMs && !passed) day.setDate(day.getDate() - 1);
  return localText(day).slice(0, 10);
}

/**
 * Converts a local date or time to RFC 3339. Any other text, such as a duration or 30 February, is left to the server to accept or refuse.
 * @type {(text: string, start?: string) => string}
 */
function fromField(text, start) {
  const parts = text && LOCAL_TIME.exec(text);
  if (!parts) return text;
  const [, date, minutes = '00:00', seconds = ':00'] = parts;
  const time = minutes.padStart(5, '0') + seconds;
  const full = `${date ?? dateFor(time, start)} ${time}`;
  const at = new Date(full.replace(' ', 'T'));
  return !Number.isNaN(+at) && localText(at) === full ? at.toISOString().replace('.000', '') : text;
}

/** @type {(chosen?: string) => Node[]} */
function outcomeOptions(chosen = '') {
  const options = [['', t('history.outcome.any')], [ANY_FAILURE, t('history.outcome.failure')], ...texts('outcome.')];
  if (!options.some(([value]) => value === chosen)) options.push([chosen, chosen]);
  return options.map(([value, label]) => h('option', { value, selected: value === chosen }, label));
}

/** @type {(filter: Filter) => Node} */
export function attemptFilter(filter) {
  /** @type {(id: string, value?: string, placeholder?: string) => HTMLInputElement} */
  const input = (id, value, placeholder) => h('input', { id, value, placeholder, autocomplete: 'off', spellcheck: 'false' });
  /** @type {(label: string, control: Element) => Node} */
  const field = (label, control) => h('p.field', h('label', { for: control.id }, label), control);
  /**
   * An unedited time keeps its exact value, because a local time is ambiguous when the clocks go back.
   * @type {(control: HTMLInputElement, current?: string, start?: string) => string | undefined}
   */
  const timeOf = (control, current, start) => (control.value === control.defaultValue ? current : fromField(control.value.normalize('NFKC').trim(), start));

  const since = input('since', toField(filter.since), t('history.since.example'));
  const until = input('until', toField(filter.until), 'YYYY-MM-DD hh:mm');
  const outcome = h('select', { id: 'outcome' }, outcomeOptions(filter.outcome));
  const error = input('error', filter.error);
  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    const start = timeOf(since, filter.since);
    const change = { since: start, until: timeOf(until, filter.until, start), outcome: outcome.value, error: error.value.trim(), after: null };
    history.pushState(null, '', link(null, change));
    document.dispatchEvent(new Event('anew'));
  }
  return h(
    'form.filters',
    { onsubmit },
    field(t('history.since', { zone: zone(now) }), since),
    field(t('history.until', { zone: zone(now) }), until),
    field(t('history.outcome'), outcome),
    field(t('history.error'), error),
    h('button', { id: 'apply' }, t('history.apply')),
  );
}
