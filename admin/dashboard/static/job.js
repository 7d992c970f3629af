// @ts-check
// The class and arguments of a framework's job
import { h, t, link, wrappable } from './base.js';

/** @typedef {{framework: string, class: string, id?: string, arguments: {name?: string, value: string}[], encrypted?: boolean, truncated?: boolean}} Job */

/**
 * A job on one line, for lists.
 * @type {(job: Job) => unknown[]}
 */
export const jobLine = job => [
  h('b', wrappable(job.class)),
  job.encrypted && [' ', h('i', t('job.encrypted'))],
  job.arguments.map(({ name, value }, i) => [i ? ', ' : ' ', name && h('i', `${name}: `), value]),
];

/**
 * The job class of an error class, as the start of a line.
 * @type {(name?: string) => unknown}
 */
export const classOf = name => name && [h('a.class', { href: link(null, { class: name, after: null }), title: t('job.class') }, wrappable(name)), ' · '];

/**
 * A job class in a breakdown, where the empty name stands for all other messages.
 * @type {(name: string) => Node}
 */
export const className = name => (name ? h('span', wrappable(name)) : h('span.zero', t('class.none')));

/**
 * A job with one row for each argument. Positional arguments are numbered.
 * @type {(job: Job) => Node}
 */
export function jobSection(job) {
  const note = job.encrypted ? t('job.encrypted') : job.truncated ? t('job.truncated') : !job.arguments.length && t('job.none');
  let position = 0;
  const rows = job.arguments.map(({ name, value }) => [h('dt', name ?? String(++position)), h('dd', value)]);
  return h('section.job', h('h2', wrappable(job.class)), h('p.under', t('job.about', { framework: job.framework }), job.id && h('span.name', ` · ${t('job.id')} ${job.id}`)), rows.length > 0 && h('dl.mono', rows), note && h('p.under', note));
}
