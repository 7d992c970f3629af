// @ts-check
// What a search or an action has selected, and why
import { h, t, num } from './base.js';
import { brief } from './body.js';
import { className, jobLine } from './job.js';

/** @typedef {{field?: string, text: string}} Match */
/** @typedef {{id: number, state: string, preview?: string, error?: string, job?: import('./job.js').Job, match?: Match}} Message */
/** @typedef {{messages: Message[], unread?: number}} Listing */
/** @typedef {{unread?: number, fields?: {field: string, count: number}[]}} Findings */
/** @typedef {import('./breakdown.js').Breakdown & Findings & {count: number, states: Record<string, number>, samples?: Message[]}} Preview */
/** @typedef {{state?: string, filter?: string[][], searches?: boolean}} Target filter has the selectors as [label, text]. */

const STATES = ['ready', 'reserved', 'delayed', 'dead'];

/** @type {(match: Match) => Node} */
const matchLine = ({ field, text }) => h('span.match', field ? t('find.match.field', { field }) : t('find.match'), ' ', h('mark', text));

/** @type {(error: string) => Node} */
const errorLine = error => h('span.cut', h('i', t('d.error'), ': '), error.trim().split('\n', 1)[0]);

/**
 * A message on one line, and below it the text that matched.
 * @type {(message: Message) => unknown}
 */
export const bodyLine = ({ job, preview, match }) => [h('span.cut', job ? jobLine(job) : brief(preview)), match && matchLine(match)];

/**
 * Says how many bodies a search could not read.
 * @type {(unread?: number) => Node}
 */
export function unreadNotice(unread) {
  if (!unread) return h('p.unread', h('small', t('find.unread.none')));
  return h('p.unread.caution', t('find.unread', { n: unread }));
}

/**
 * Adds what a listing's search found to the preview of rows that were chosen from it. Their IDs carry no search.
 * @type {(preview: Preview, listing: Listing) => Preview}
 */
export function withMatches(preview, listing) {
  const matches = new Map(listing.messages.map(m => [m.id, m.match]));
  const samples = preview.samples?.map(m => ({ ...m, match: matches.get(m.id) }));
  return { ...preview, samples, unread: listing.unread };
}

/** @type {(preview: Preview) => string} */
const countsByState = ({ states }) => STATES.filter(s => s in states).map(s => `${t(`st.${s}`)} ${num(states[s])}`).join(' · ');

/** @type {(preview: Preview, target: Target) => Node} */
function scopeSection(preview, target) {
  const server = location.host + location.pathname.replace(/\/[^/]*$/, ''); // A proxy may tell servers apart by their paths.
  const facts = [[t('c.server'), server], [t('q.messages'), countsByState(preview)], ...(target.filter ?? [])];
  const rows = facts.map(([label, text]) => h('div', h('dt', label), h('dd', text)));
  return h('section', h('h3', t('ask.filter')), h('dl', rows), !!target.searches && unreadNotice(preview.unread));
}

/** @type {(preview: Preview) => Node | null} */
function classSection({ classes = [], classes_partial }) {
  if (!classes_partial && !classes.some(c => c.class)) return null;

  const rows = classes.map(c => h('p', h('b', num(c.count)), className(c.class)));
  return h('section.parts', h('h3', t('job.class')), rows, classes_partial && h('small', t('class.more')));
}

/** @type {(preview: Preview) => Node | null} */
function fieldSection({ fields = [] }) {
  if (!fields.length) return null;

  const rows = fields.map(f => h('p', h('b', num(f.count)), h('span.cut', f.field || t('find.field.none'))));
  return h('section.parts', h('h3', t('find.fields')), rows);
}

/** @type {(preview: Preview) => Node | null} */
function sampleSection({ count, samples }) {
  if (!samples?.length) return null;

  const rows = samples.map(m => h('li', h('small', `${m.id} · ${t(`st.${m.state}`)}`), h('div', bodyLine(m), m.error && errorLine(m.error))));
  return h('section.samples', h('h3', t('ask.samples', { n: samples.length, all: count })), h('ul', rows));
}

/**
 * The part of a confirmation that describes its messages.
 * @type {(preview: Preview, target: Target) => unknown}
 */
export const previewSections = (preview, target) =>
  [scopeSection(preview, target), classSection(preview), fieldSection(preview), sampleSection(preview)];
