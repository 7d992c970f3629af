// What a handler can throw, and what the worker then reports.
import assert from 'node:assert/strict';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { runInNewContext } from 'node:vm';
import { Client, PermanentError, RetryLater, Worker } from 'qserver';
import choosy from './choosy.mjs';
import { startServer } from './server.mjs';

const { address } = await startServer();
const url = `${address}?timeout=60`;
const client = new Client(url);
const patient = { timeout: 60_000 };
const empty = { ready: 0, reserved: 0, delayed: 0, dead: 0 };

/** Runs a worker until its handler has been called this often. Returns the log's messages. */
async function work(queues, calls, handler) {
  const logged = [];
  const worker = new Worker((job) => {
    if (--calls === 0) worker.stop();
    return handler(job);
  }, { url, queues, lease: 600, backoff: 600, info() {}, log: (message) => logged.push(message) });
  await worker.run();
  return logged;
}

for (const [queue, handler] of Object.entries({ function: choosy, module: new URL('choosy.mjs', import.meta.url) })) {
  test(`a ${queue} chooses outcomes with another copy of the package`, patient, async () => {
    assert.throws(() => choosy({ body: 'never' }), (error) => !(error instanceof PermanentError));
    const batch = await client.openBatch('callbacks', 'x');
    await client.enqueueMany(queue, ['later', 'never', 'wrapped'], { batch });

    const reasons = [];
    const log = (line) => reasons.push(/failed: (.*)/.exec(line)?.[1]) === 2 && worker.stop();
    const worker = new Worker(handler, { url, queues: queue, lease: 600, backoff: 600, info() {}, log });
    await worker.run();

    assert.deepEqual(reasons, ['NoCustomer: no such customer', 'TypeError: bad body']);
    assert.deepEqual(await client.counts(queue), { ...empty, delayed: 1, dead: 2 });
    const { pending, dead } = await client.batchInfo(batch);
    assert.deepEqual([pending, dead], [1, 2]);
  });
}

test('RetryLater uses no attempt, and holds an ordered group until a dead letter frees it', patient, async () => {
  await client.enqueueMany('ordered', ['a', 'b'], { group: 'g', groupLimit: 'ordered' });
  const errors = [new RetryLater(0.05), new RetryLater(0.0001), new PermanentError('no')];
  const runs = [];
  const logged = await work('ordered', 4, (job) => {
    runs.push(`${job.body}${job.attempt}`);
    if (errors.length > 0) throw errors.shift();
  });

  assert.deepEqual(runs, ['a1', 'a1', 'a1', 'b1']);
  assert.equal(logged.length, 1);
});

test('RetryLater refuses a delay that the server cannot apply', () => {
  for (const delay of [0, -1, NaN, Infinity, 4e8, '5', undefined]) {
    assert.throws(() => new RetryLater(delay), { name: 'RangeError', message: /delay must be a number of seconds/ });
  }
});

test('a canceled job is neither buried nor delayed', patient, async () => {
  await client.enqueueMany('canceled', ['never', 'later'].map((body) => ({ body, key: body })));
  const logged = await work('canceled', 2, async (job) => {
    await client.cancel(job.queue, job.key, { running: true });
    choosy(job);
  });

  assert.deepEqual(logged.map((message) => message.split(': ')[1]), ['canceled', 'canceled']);
  assert.deepEqual(await client.counts('canceled'), empty);
});

test('the log gets the stack of each cause', patient, async () => {
  const root = runInNewContext('(function connect() { return new RangeError("root"); })()'); // another realm, as under Jest
  const thrown = new Error('x'.repeat(5000), { cause: new TypeError('middle', { cause: root }) });
  Object.assign(root, { cause: thrown, password: 'secret' });
  await client.enqueue('causes', 'x');
  const [message] = await work('causes', 1, () => Promise.reject(thrown));

  assert.match(message, /\nCaused by TypeError: middle\n {4}at .*\nCaused by RangeError: root\n {4}at connect /s);
  assert.doesNotMatch(message, /secret/);
});

test('the log gets only the message, because its second parameter may mean anything', patient, async () => {
  await client.enqueue('plain', 'x');
  const levels = [];
  const worker = new Worker(() => {
    worker.stop();
    throw new Error('jam');
  }, { url, queues: 'plain', lease: 600, info() {}, log: (message, level) => levels.push(level) });
  await worker.run();
  assert.deepEqual(levels, [undefined]);
});

test('a worker that has a log, but no info, writes nothing to standard error', patient, async (t) => {
  const { mock } = t.mock.method(console, 'error', () => {});
  await client.enqueue('quiet', 'x');
  const worker = new Worker(() => worker.stop(), { url, queues: 'quiet', lease: 600, log() {} });
  await worker.run();
  assert.equal(mock.callCount(), 0);
});

test('a RetryLater that has lost its delay is an ordinary failure', patient, async () => {
  class Throttled extends RetryLater {
    delay; // TypeScript emits this for a repeated declaration
  }
  await client.enqueue('undelayed', 'x');
  const [message] = await work('undelayed', 1, () => Promise.reject(new Throttled(60)));
  assert.match(message, /attempt 1 failed: Throttled/);
});

test('a shutdown timeout beyond the range of timers does not end at once', patient, async () => {
  await client.enqueue('long', '');
  const worker = new Worker(async (job) => {
    worker.stop();
    await sleep(50, null, { signal: job.signal });
  }, { url, queues: 'long', shutdownTimeout: 30 * 86400, log() {} });
  await worker.run();
  assert.deepEqual(await client.counts('long'), empty);
});

test('an interrupted job is released whatever it throws', patient, async () => {
  await client.enqueue('interrupted', '');
  const worker = new Worker(async (job) => {
    worker.stop();
    await sleep(600_000, null, { signal: job.signal }).catch((cause) => { throw new PermanentError('', { cause }); });
  }, { url, queues: 'interrupted', shutdownTimeout: 0, log() {} });
  await worker.run();
  assert.equal((await client.reserve('interrupted')).attempt, 1);
});

test('an interrupted job is acked if its handler succeeds without job.signal', patient, async () => {
  await client.enqueue('late', '');
  let finish;
  const worker = new Worker(() => new Promise((resolve) => {
    finish = resolve;
    worker.stop();
  }), { url, queues: 'late', shutdownTimeout: 0, log: () => setImmediate(finish) });
  await worker.run();
  assert.deepEqual(await client.counts('late'), empty);
});

test('a due time must be a valid Date', async () => {
  for (const at of [Date.now(), '2030-01-01', new Date(NaN)]) await assert.rejects(client.enqueue('due', '', { at }), /at must be a valid Date/);
});
