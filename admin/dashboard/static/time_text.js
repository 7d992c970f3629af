// @ts-check
// Times as people type them, with the syntax of qserver history (cmd/qserver/client/time_range.go).
// All numbers are milliseconds. A wall time is a local date and time of day, encoded as if it were in UTC.
import { t, zone } from './base.js';

const MINUTE = 6e4;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec'];
const DURATION = /^[\d.]+ ?(?![ap]m)[a-z]/i;
/** 9:00-10:00 and 9:00 - 10:00, and offsets that no zone has. A zone follows a space, seconds or a T. */
const RANGE = /(^| )\d\d?(:\d\d|(:\d\d)? ?[ap]m)(-| ?- )\d\d?(:\d\d)? ?([ap]m)?$|-(1[3-9]|2\d):\d\d$/;
/** Those that could also be a time with an offset, such as 14:00-05:00 */
const ATTACHED_OFFSET = /\d-(0\d|1[0-2])(:\d\d)?$/;
const DAY_FIRST = new RegExp(`^(\\d\\d?) (${MONTHS.join('|')})t?\\b`, 'i');
const TIME_OF_DAY = /^(\d\d?)(?::([0-5]\d)(?::([0-5]\d(?:\.\d+)?))?)?([ap]m)?(z|utc|[+-][01]\d(?::?[0-5]\d)?)?$/;

/** @type {(at: number) => number} */
const localOffset = at => -new Date(at).getTimezoneOffset() * MINUTE;
/** @type {(wall: number) => number} */
const startOfDay = wall => Math.floor(wall / DAY) * DAY;
/** @type {(offset: number) => string} */
const offsetText = offset => (offset < 0 ? '-' : '+') + new Date(Math.abs(offset)).toISOString().slice(11, 16);

/**
 * Formats a time in the browser's zone, as in 2026-03-01 14:00, with seconds unless they are zero.
 * @type {(at: number) => string}
 */
export const formatTime = at => new Date(at + localOffset(at)).toISOString().slice(0, 19).replace('T', ' ').replace(/:00$/, '');

/**
 * The wall time at which a date begins, or NaN if there is no such date. January is 0.
 * @type {(year: number, month: number, day: number) => number}
 */
function dateOf(year, month, day) {
  const wall = Date.UTC(year, month, day);
  return new Date(wall).getUTCMonth() === month ? wall : NaN;
}

/**
 * Separates the date, if any, from the time of day. A date without a year is the latest one that is less than a month ahead.
 * @type {(text: string, now: number) => {date?: number, rest: string}}
 */
function cutDate(text, now) {
  const today = startOfDay(now + localOffset(now));
  const word = /^(today|yesterday)| (today|yesterday)$/.exec(text);
  if (word) return { date: word[0].endsWith('today') ? today : today - DAY, rest: text.replace(word[0], '') };

  const numeric = /^(\d{4})[-/](\d\d?)[-/](\d\d?)(?:[ t](.*))?$/.exec(text);
  if (numeric) return { date: dateOf(+numeric[1], +numeric[2] - 1, +numeric[3]), rest: numeric[4] ?? '' };

  const named = /^([a-z]{3}) (\d\d?)(?: (.*))?$/.exec(text);
  if (!named) return { rest: text };
  const limit = new Date(now);
  limit.setMonth(limit.getMonth() + 1);
  const dates = [0, 1].map(yearsAgo => dateOf(limit.getFullYear() - yearsAgo, MONTHS.indexOf(named[1]), +named[2]));
  return { date: dates.find(date => date < +limit) ?? NaN, rest: named[3] ?? '' };
}

/**
 * Rewrites a date as the pages display it, such as 30 Sept or 9月30日, to Sep 30.
 * @type {(text: string) => string}
 */
const withMonthFirst = text =>
  text.replace(DAY_FIRST, '$2 $1').replace(/^(\d\d?)月(\d\d?)日/, (_, month, day) => `${MONTHS[month - 1]} ${day}`);

/**
 * Replaces a last word that names a zone as the pages do: gmt+9, or an abbreviation of the browser's zone.
 * @type {(text: string, now: number) => string}
 */
function withNumericZone(text, now) {
  const lead = text.slice(0, text.lastIndexOf(' ') + 1);
  const word = text.slice(lead.length);
  const gmt = /^gmt(?:([+-])(\d\d?)(:\d\d)?)?$/.exec(word);
  if (gmt) {
    const [, sign = '+', hours = '', minutes = ''] = gmt;
    return lead + sign + hours.padStart(2, '0') + minutes;
  }

  const pastYear = MONTHS.map((_, months) => now - months * 30 * DAY);
  const at = pastYear.find(at => zone(at).toLowerCase() === word);
  return at ? lead + offsetText(localOffset(at)) : text;
}

/** @type {(text: string) => number} */
function parseOffset(text) {
  const digits = text.replace(/\D/g, '');
  const size = +digits.slice(0, 2) * HOUR + +digits.slice(2) * MINUTE;
  return text.startsWith('-') ? -size : size;
}

/** @type {(text: string) => {sinceMidnight: number, offset?: number} | null} */
function parseTimeOfDay(text) {
  const parts = TIME_OF_DAY.exec(text.replaceAll(' ', ''));
  if (!parts) return null;
  const [, hours, minutes = '', seconds = '', half, suffix] = parts;
  const valid = half ? +hours <= 12 : +hours < 24 && minutes !== '';
  if (!valid) return null;
  const hour = half ? (+hours % 12) + (half === 'pm' ? 12 : 0) : +hours;
  return { sinceMidnight: hour * HOUR + +minutes * MINUTE + Math.round(+seconds * 1e3), offset: suffix ? parseOffset(suffix) : undefined };
}

/**
 * The date on which a time of day first occurs after start, or without a start the latest one on which it has passed.
 * @type {(time: {sinceMidnight: number, offset?: number}, now: number, start?: number) => number}
 */
function impliedDate({ sinceMidnight, offset }, now, start) {
  const reference = start ?? now;
  const latest = startOfDay(reference + (offset ?? localOffset(reference)) - sinceMidnight);
  return start === undefined ? latest : latest + DAY;
}

/**
 * The browser's offset at a wall time. It throws if daylight saving time skips or repeats that time.
 * @type {(wall: number) => number}
 */
function uniqueOffset(wall) {
  const before = localOffset(wall - DAY);
  const after = localOffset(wall + DAY);
  const offsets = [...new Set([before, after])].filter(offset => localOffset(wall - offset) === offset);
  if (offsets.length !== 1) throw Error(t('history.time.ambiguous', { before: offsetText(before), after: offsetText(after) }));
  return offsets[0];
}

/**
 * Converts one end of a period to what the API takes: RFC 3339, or a duration, which the server checks. It throws an error for the user.
 * @type {(typed: string, now: number, start?: number) => string}
 */
export function parseTime(typed, now, start) {
  const text = withMonthFirst(typed.normalize('NFKC').trim().replace(/\s+/g, ' '));
  if (!text || DURATION.test(text)) return text.replace(/ ago$/, '');
  const words = text.toLowerCase().replace('noon', '12:00').replace('midnight', '00:00').replace(' at ', ' ');
  if (words === 'now') return '0s';

  const mayBeRange = RANGE.test(words);
  if (mayBeRange && !ATTACHED_OFFSET.test(words)) throw Error(t('history.time.range'));

  const { date, rest } = cutDate(withNumericZone(words, now), now);
  const time = parseTimeOfDay(rest || '00:00');
  if (!time || Number.isNaN(date)) throw Error(t('history.time.invalid'));
  const wall = (date ?? impliedDate(time, now, start)) + time.sinceMidnight;
  const offset = time.offset ?? uniqueOffset(wall);

  const isLocal = offset === localOffset(wall - offset);
  const endsBeforeStart = date !== undefined && -offset <= time.sinceMidnight;
  if (mayBeRange && !isLocal && !endsBeforeStart) throw Error(t('history.time.range'));
  return new Date(wall - offset).toISOString().replace('.000', '');
}
