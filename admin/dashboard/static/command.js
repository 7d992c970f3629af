// @ts-check
// Commands that pages offer for pasting into a shell. They contain users' text, so every word goes through quote.

/** @type {(word: string) => string} */
const quote = word => (/^[\w@%+:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** Characters that the page or the clipboard would alter, and those that fish and csh quote differently from sh */
const FRAGILE = /(?! )['!\p{Cc}\p{Cf}\p{Z}]/gu;

/** @type {(text: string) => string} */
const unicodeEscapes = text => text.replace(/./gs, unit => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`);

/**
 * The curl command for an API request. It prints a refusal and exits with an error.
 * @type {(request: [method: string, path: string, body?: object], user?: string) => string}
 */
export function curl([method, path, body], user) {
  const words = ['curl', '-sS', '--fail-with-body'];
  if (user) words.push('-u', user);
  words.push('-X', method, new URL(`api/v1/${path}`, location.href).href);
  if (body) words.push('-d', JSON.stringify(body).replace(FRAGILE, unicodeEscapes));
  return words.map(quote).join(' ');
}
