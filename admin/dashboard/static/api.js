// The only module that talks to the server.

const BASE = 'api/v1/';

/** A queue's percent-encoded name may come from this page's URL, which anybody can have written. */
const safeName = name =>
  String(name)
    .toWellFormed()
    .replace(/[^\w%.~-]/gu, encodeURIComponent);

/** The address of a queue, or of what is below it. Browsers change paths with the parts . and .., however they are written, and proxies decode %2F. */
export const of = (name, what = '') => {
  const one = safeName(name);
  return /^(\.|%2E){1,2}$|%2F/i.test(one) ? `queue${what}?name=${one}` : `queues/${one}${what}`;
};

const address = (path, query = {}) => {
  const q = new URLSearchParams(Object.entries(query).filter(([k, v]) => v != null && (v !== '' || k === 'error'))).toString(); // the empty error is a group, too
  return BASE + path + (q && (path.includes('?') ? '&' : '?') + q);
};
/** Where a browser finds the exact bytes of a message's body */
export const bodyAddress = (name, id, group) => address(of(name, `/messages/${encodeURIComponent(id)}/body`), { group });

const noResponse = () => Object.assign(Error(''), { status: 503, away: true });

/** Returns a successful response. An error has the status, the server's own words, and count: how many messages match by now. */
async function respond(url, options) {
  const r = await fetch(url, options).catch(() => {
    throw noResponse();
  });
  if (r.status === 401 && r.headers.get('WWW-Authenticate')?.startsWith('Cookie')) {
    location.replace(`login?next=${encodeURIComponent((location.pathname.split('/').pop() || './') + location.search)}`);
    return new Promise(() => {}); // this page is over
  }
  if (r.ok) return r;

  const answer = await r.json().catch(() => ({}));
  const { count, code, permission } = answer;
  // 502 to 504: it starts, has too much to do, or its leader does not answer
  throw Object.assign(Error(answer.error || r.statusText), { status: r.status, away: r.status >= 502, count, code, permission });
}

/** Returns the response's JSON, and fails as respond does. */
export async function send(method, path, body, query) {
  const json = body ? { body: JSON.stringify(body), headers: { 'Content-Type': 'application/json' } } : {};
  const signal = method === 'GET' ? AbortSignal.timeout(2e4) : null;
  const response = await respond(address(path, query), { method, signal, ...json });
  return response.json().catch(() => (method === 'GET' ? Promise.reject(noResponse()) : {}));
}
export const get = (path, query) => send('GET', path, undefined, query);

/** Yields each complete line of JSON as it arrives, until the response ends or breaks off. */
async function* jsonLines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read().catch(() => ({ done: true }));
    if (done) return;

    const lines = (rest + value).split('\n');
    rest = lines.pop();
    yield* lines.map(line => JSON.parse(line));
  }
}

/** Counts the messages that match, which may take minutes. It calls onProgress({searched, total, count}) meanwhile, and signal stops it. */
export async function countMessages(name, query, onProgress, signal) {
  const response = await respond(address(of(name, '/count'), { ...query, progress: true }), { signal });
  for await (const line of jsonLines(response)) {
    if (line.error) throw Error(line.error);
    if (!line.progress) return line;
    if (line.progress.total > 0) onProgress(line.progress); // It is 0 while the count waits for its turn.
  }
  throw noResponse();
}

/** Turns a refused query into {error}, so that the page keeps the fields with which to correct it. */
export const orRefusal = answer => answer.catch(e => (e.status === 400 ? { error: e.message } : Promise.reject(e)));
const kept = new Map(); // question -> [until when the answer is good enough, answer]
document.addEventListener('anew', () => kept.clear());
async function keep(question, age, ask) {
  for (const [old, [until]] of kept) if (Date.now() > until) kept.delete(old);
  if (!kept.has(question)) {
    const answer = ask();
    kept.set(question, [Date.now() + age, answer]);
    answer.catch(() => kept.get(question)?.[1] === answer && kept.delete(question));
  }
  return kept.get(question)[1];
}
/** An answer that may be half a minute old: history has no finer steps */
export const seldom = (path, query) => keep(address(path, query), 28e3, () => get(path, query));
/** What not every server has, and not everybody may see: null then */
export const maybe = answer =>
  answer.catch(e => {
    if (e.away) throw e;
    return null;
  });
/** Where the next page of a list begins */
export const after = list => list.next && new URL(list.next, location.href).searchParams.get('after');

/** Messages that match, as they were some seconds ago: the server has to write what is new to its disk before it can list them */
export const recentMessages = (name, query) => keep(`${name} ${JSON.stringify(query)}`, 11e3, () => messages(name, query));
/** The busiest message groups, as old as recentMessages */
export const recentGroups = name => keep(`groups ${name}`, 11e3, () => get(of(name, '/groups'), { limit: 10 }));
/** A queue's messages by job class, as old as recentMessages */
export const recentBacklog = (name, state) => keep(`backlog ${name} ${state}`, 11e3, () => get(of(name, '/backlog'), { state }));
/** The job log of a queue, or of all if name is missing */
export const jobLog = (name, query) => get(name ? `job-log?queue=${safeName(name)}` : 'job-log', query);
/** Messages that match, in one queue or in all */
export const messages = (name, query) => collect(of(name, '/messages'), query);
export const searchAll = query => collect('search', query);
/** Fills a page. The server bounds the work of a request, so a response may be empty although others follow. */
async function collect(path, query) {
  const all = { messages: [], searched: 0, unread: 0 },
    begin = Date.now();
  let from = query.after;
  do {
    const part = await get(path, { ...query, limit: query.limit - all.messages.length, after: from });
    all.messages.push(...part.messages);
    all.searched += part.searched;
    all.unread += part.unread ?? 0; // Only a search has it.
    from = after(part);
  } while (from && all.messages.length < query.limit && Date.now() - begin < 3000);
  return { ...all, next: from };
}

/** Calls on(summary) when something has changed, and failed() when the server does not answer. */
export function events(on, failed) {
  let source;
  const open = () => {
    source?.close();
    if (document.hidden) return; // a browser has six connections to a host, and each stream takes one
    source = new EventSource(`${BASE}events`);
    source.addEventListener('summary', e => on(JSON.parse(e.data)));
    source.addEventListener('error', failed); // it tries again by itself, unless the server refuses: then the page asks now and then
  };
  document.addEventListener('visibilitychange', open);
  open();
}

/**
 * Starts an action with messages and tells on(action) how far it is, until it has ended. Returns a function that stops it.
 * all is the number that the user confirmed. Those that changed before or during the action are reported as skipped.
 */
export async function act(name, body, all, on) {
  let a = await send('POST', of(name, '/actions'), body);
  let waiting = false,
    method = 'GET';
  const tell = end => on({ ...a, all, skipped: all - a.done - a.left, waiting, ...end });
  const follow = async () => {
    while (!a.ended) {
      await new Promise(next => setTimeout(next, 300));
      waiting = false;
      a = await send(method, `actions/${a.id}`).catch(e => {
        waiting = e.away || e.status === 409; // a restart or an election, after which the action resumes
        if (waiting) return a;
        throw e;
      });
      tell();
    }
  };
  tell();
  follow().catch(e => tell({ ended: true, error: e.message }));
  return () => {
    method = 'DELETE'; // repeated until the server confirms it
  };
}
