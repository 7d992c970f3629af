// Kinds on their way through a server and a worker, and the timeout of a function.
import assert from 'node:assert/strict';
import { DatabaseSync } from 'node:sqlite';
import test, { suite } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Client, Worker, kinds, outboxRow } from 'qserver';
import { Server } from 'qserver/testing';
import * as limited from './limited.mjs';
import { temporaryDirectory } from './server.mjs';

const server = new Server({ prefix: 'shop.' });
const url = `${server.url}&timeout=60`;
const client = new Client(url);
const patient = { timeout: 60_000 };
const empty = { ready: 0, reserved: 0, delayed: 0, dead: 0 };
await server.makeDue('started');

const { body, message, key, router } = kinds({
  sync: { queue: 'users', group: (p) => p.tenant, groupLimit: 'ordered', key: (p) => p.user },
  greet: { queue: 'users', key: (p) => p.user, unique: true },
  report: { queue: 'reports' },
});

/** Runs a worker until it has logged this many warnings, and returns their fields and messages. */
async function warnings(count, handler, options) {
  const logged = [];
  const warn = (fields, text) => logged.push({ ...fields, text }) === count && worker.stop();
  const worker = new Worker(handler, { url, lease: 600, backoff: 600, logger: { info() {}, warn }, ...options });
  await worker.run();
  return logged;
}

test('two kinds share a queue and a key', patient, async () => {
  const [first, second] = [1, 2].map((version) => ({ tenant: 'é 1', user: 'user9', version }));
  const at = new Date(Date.now() + 86400_000);
  await client.enqueueMany([message('sync', first), message('greet', first), message('report', 1)]);
  assert.equal(await client.enqueue(message('greet', second)), null);
  await client.enqueue(message('sync', second), { at, group: undefined });

  const [greet, { dueAt, ...sync }] = (await server.jobs('users')).sort((a, b) => a.kind.localeCompare(b.kind));
  assert.deepEqual(greet, { body: Buffer.from(message('greet', first).body), kind: 'greet', key: 'greet:user9' });
  assert.deepEqual(sync, { body: Buffer.from(message('sync', second).body), kind: 'sync', group: 'é 1', key: 'sync:user9' });
  assert.ok(Math.abs(dueAt - at) < 600_000, `due at ${dueAt}`);
  assert.equal(await client.cancel('users', key('sync', first)), true);
  assert.equal((await client.reserve('reports')).kind, 'report');
});

test("a batch's callback is a message", patient, async () => {
  await assert.rejects(client.openBatch(message('greet', { user: 1 })), /cannot have a group or key/);
  const batch = await client.openBatch(message('report', 7, { queue: 'batch' }), { name: 'import' });
  await client.enqueue(message('greet', { user: 1 }, { queue: 'batch' }), { batch });
  await client.closeBatch(batch);

  const seen = [];
  await server.drain(router({ greet: (params, job) => seen.push(job.batch), report: (id, job) => seen.push(id, job.batchResult.done) }), 'batch');
  assert.deepEqual(seen, ['batch:import', 7, 1]);
});

test('the relay accepts an outbox row', patient, async () => {
  const file = `${temporaryDirectory()}/test.db`;
  using db = new DatabaseSync(file);
  db.exec(`CREATE TABLE qserver_outbox (id integer PRIMARY KEY AUTOINCREMENT, dedup text DEFAULT (hex(randomblob(16))),
    queue text, body text, options text, error text DEFAULT '', created_at text DEFAULT CURRENT_TIMESTAMP)`);
  const messages = [1, 2].map((version) => message('sync', { tenant: 3, user: 9, version }, { queue: 'relayed', unique: true, delay: 600 }));
  for (const each of messages) db.prepare('INSERT INTO qserver_outbox (queue, body, options) VALUES (?, ?, ?)').run(...outboxRow(each));

  await server.relay(`sqlite:///${file}`);
  const jobs = await server.jobs('relayed', 'delayed');
  assert.deepEqual(jobs.map((job) => [String(job.body), job.group, job.key]), [[messages[0].body, '3', 'sync:9']]);
});

test('a job of an unknown kind keeps its attempts and its place, and the worker warns once', patient, async () => {
  const ordered = { group: 'g', groupLimit: 'ordered' };
  const bodies = [{ body: body('newer', 1), ...ordered }, { body: body('old', 2), ...ordered }, body('newer', 3), body('old', 4)];
  await client.enqueueMany('deploy', bodies);

  const logged = [];
  const seen = [];
  const old = (n) => seen.push(n) && worker.stop();
  const worker = new Worker(router({ old }), { url, queues: 'deploy', lease: 600, log: (line) => logged.push(line) });
  await worker.run();
  assert.deepEqual(seen, [4]);
  assert.match(logged.join('\n'), /^queue deploy, message \d+ \(newer\): this worker has no handler for the kind newer;.*$/);

  await server.makeDue('deploy');
  const runs = [];
  const note = (n, job) => runs.push([n, job.attempt]);
  await server.drain(router({ old: note, newer: note }), 'deploy');
  assert.deepEqual(runs.filter(([n]) => n !== 3), [[1, 1], [2, 1]]);
});

test('drain fails at an unknown kind, and applies the limits of a known one', patient, async () => {
  await client.enqueueMany('drained', [body('newer'), body('hang')]);
  await assert.rejects(server.drain(limited.work, 'drained'), /no handler for the kind newer/);
  await assert.rejects(server.drain(limited.work, 'drained'), { name: 'TimeoutError' });
  assert.deepEqual(await client.counts('drained'), { ...empty, delayed: 1, dead: 1 });
});

// These run together, because each waits for its worker to stop, and one for the abandonment of a function.
suite('failures', { concurrency: true }, () => {
  for (const [type, handler] of Object.entries({ function: limited.work, module: new URL('limited.mjs', import.meta.url) })) {
    test(`a ${type} has the timeout and the attempts of its kind`, patient, async () => {
      const [hang, jam] = await client.enqueueMany(type, [body('hang'), body('jam')]);
      const logged = await warnings(3, handler, { queues: type, timeout: 600, backoff: 0.001 });

      assert.deepEqual(logged.map(({ err, ...fields }) => ({ ...fields, err: err instanceof Error && String(err) })), [
        { queue: type, id: hang, kind: 'hang', attempt: 1, text: 'attempt 1 failed', err: 'TimeoutError: the job timed out after 0.01 s' },
        { queue: type, id: jam, kind: 'jam', attempt: 1, text: 'attempt 1 failed', err: 'RangeError: last: false' },
        { queue: type, id: jam, kind: 'jam', attempt: 2, text: 'attempt 2 failed', err: 'RangeError: last: true' },
      ]);
      assert.deepEqual(await client.counts(type), { ...empty, dead: 2 });
    });
  }

  test("a kind's longer timeout replaces the worker's", patient, async () => {
    await client.enqueueMany('slow', [body('slow'), body('jam')]);
    const [{ kind }] = await warnings(1, limited.work, { queues: 'slow', timeout: 0.001 });
    assert.equal(kind, 'jam');
  });

  test('a logger gets the Error itself', patient, async () => {
    const thrown = new Error('jam');
    const id = await client.enqueue('logged', 'x');
    const [{ err, ...fields }] = await warnings(1, () => Promise.reject(thrown), { queues: 'logged' });
    assert.equal(err, thrown);
    assert.deepEqual(fields, { queue: 'logged', id, attempt: 1, text: 'attempt 1 failed' });
  });

  test('after its timeout, a function fails whether it returns or never settles', patient, async () => {
    await client.enqueueMany('stuck', ['never', 'return']);
    const handler = (job) => new Promise((resolve) => String(job.body) === 'return' && job.signal.addEventListener('abort', resolve));
    const logged = await warnings(2, handler, { queues: 'stuck', timeout: 0.01 });
    assert.deepEqual(logged.map(({ err }) => err.name), ['TimeoutError', 'TimeoutError']);
    assert.deepEqual(await client.counts('stuck'), { ...empty, delayed: 2 });
  });
});

test('await using waits for a client and stops a worker', patient, async () => {
  let stored, running;
  {
    await using producer = new Client(url);
    producer.enqueue('disposed', 'x').then((id) => { stored = id; });
  }
  await nextTurn(); // too short to connect and enqueue
  assert.ok(stored);

  {
    const started = Promise.withResolvers();
    await using worker = new Worker(started.resolve, { url, queues: 'disposed', lease: 600, log: assert.fail });
    running = worker.run();
    await started.promise;
  }
  assert.deepEqual(await client.counts('disposed'), empty);
  await running;
});
