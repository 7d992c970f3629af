// Tests of what the conformance suite does not cover. They also run against the previous release.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import net from 'node:net';
import { createInterface } from 'node:readline';
import test from 'node:test';
import { inspect } from 'node:util';
import * as qserver from 'qserver';
import { startServer } from './server.mjs';

const { address: serverAddress } = await startServer('-allow-flush-all', '-max-item-size', '64KiB');
const { Client, Worker } = qserver;
const url = `qserver://ann:s3cret@${serverAddress}?timeout=60`;
const client = new Client(url);
const empty = { ready: 0, reserved: 0, delayed: 0, dead: 0 };

test('require and import share their exports', () => {
  for (const [name, value] of Object.entries(createRequire(import.meta.url)('qserver'))) assert.equal(qserver[name], value, name);
});

test('the password is neither shown nor enqueued', async () => {
  assert.deepEqual(await client.counts('login'), empty);
  assert.doesNotMatch(inspect(client, { depth: null, showHidden: true }), /s3cret/);
});

for (const queues of [['plain'], ['a', 'b', 'c,d', 'e'], ['x'.repeat(250), 'é'.repeat(125)]]) {
  test(`every operation on ${String(queues).slice(0, 20)}`, async () => {
    const queue = queues.at(-1);
    const id = await client.enqueue(queue, '', { ttl: 40 * 86400, trace: 't=1' });
    const first = await client.reserve(queues, { lease: 600 });
    const { receipt, enqueuedAt } = first;
    assert.deepEqual(first, { body: Buffer.of(), queue, id, attempt: 1, lastAttempt: false, trace: 't=1', error: null, flags: 0, receipt, enqueuedAt });
    assert.equal(await client.reserve(queues), null);
    assert.ok(await client.extend(first, 600));
    assert.ok(await client.requeue(first));
    for (const method of ['ack', 'ackFailed', 'fail', 'bury', 'extend']) assert.equal(await client[method](first, 1), false, method);
    assert.ok(await client.fail(await client.reserve(queues), 'あ'.repeat(2000), { backoff: 0.001 }));
    const last = await client.reserve(queues, { wait: 60 });
    assert.deepEqual([last.attempt, last.error], [2, 'あ'.repeat(1365)]);
    assert.ok(await client.bury(last, new Error('no')));
    await client.enqueueMany(queue, ['a', { body: 'b', delay: 600 }]);
    assert.deepEqual(await client.counts(queue), { ...empty, ready: 1, delayed: 1, dead: 1 });
    assert.equal(await client.purge(queue), 2);
  });
}

test('every operation with a prefix', async () => {
  const shop = new Client(`${url}&prefix=shop.`);
  const reserve = () => shop.reserve(['other', 'shop.a'], { wait: 60, lease: 600 });
  await shop.enqueue('shop.a', '');
  assert.deepEqual([(await shop.counts('shop.a')).ready, (await client.counts('shop.shop.a')).ready], [1, 1]);
  assert.ok(await shop.requeue(await shop.reserve('shop.a')));
  assert.ok(await shop.fail(await reserve(), 'no', { backoff: 0.001 }));
  const job = await reserve();
  assert.deepEqual([job.queue, await shop.extend(job, 600), await shop.bury(job, 'no')], ['shop.a', true, true]);
  await shop.enqueueMany(job.queue, ['a', 'b', 'c']);
  assert.deepEqual([await shop.ack(await reserve()), await shop.ackFailed(await reserve(), 'no'), await shop.purge('shop.a')], [true, true, 1]);
});

test('values cannot alter a command', async () => {
  for (const queue of ['', 'a/b', 'a b', 'a\r\n', 'x'.repeat(251), undefined]) await assert.rejects(client.enqueue(queue, 'x'), TypeError);
  for (const options of [{ delay: '1/bury' }, { ttl: -1 }, { priority: 1.5 }, { dedup: 'a b' }, { trace: 'a/fail' }]) {
    await assert.rejects(client.enqueue('values', 'x', options), new RegExp(`${Object.keys(options)} must`));
  }
  await assert.rejects(client.enqueue('values', { to: 'ann' }), /body must/);
  await assert.rejects(client.enqueueMany('values', ['a', 'b'], { dedup: 'x' }), /per message/);
  await client.enqueue('values', 'x', { trace: 'a,delay=600' });
  assert.equal((await client.reserve('values')).trace, 'a,delay=600');
});

test('unknown options are refused', async () => {
  const job = { queue: 'typos', receipt: '1' };
  const typo = { dedupe: 'k' };
  for (const call of [
    () => client.enqueue('typos', 'x', typo), () => client.enqueueMany('typos', ['x'], typo), () => client.enqueueMany('typos', [{ body: 'x', ...typo }]),
    () => client.reserve('typos', typo), () => client.fail(job, 'no', typo), () => client.requeue(job, typo),
    async () => new Worker(() => {}, { url, queues: 'typos', ...typo }), async () => new Client(url, typo),
  ]) await assert.rejects(call, /unknown option dedupe/);
  assert.deepEqual(await client.counts('typos'), empty);
  assert.throws(() => new Worker(() => {}, { url, queues: 'typos', signals: ['TERM'] }), /unknown signal TERM/);
});

test('ackFailed removes a job, also after a delayed requeue', async () => {
  await client.enqueue('handled', 'x');
  assert.ok(await client.requeue(await client.reserve('handled', { lease: 600 }), { delay: 0.001 }));
  const job = await client.reserve('handled', { wait: 60, lease: 600 });
  assert.ok(await client.ackFailed(job, 'no\r\nmn'));
  assert.deepEqual(await client.counts('handled'), empty);
});

test('with retry=0, a call tries each host once', async () => {
  const down = encodeURIComponent('/no/such/socket');
  await assert.rejects(new Client(`qserver://${down}?retry=0`).enqueue('hosts', 'x'), /UnavailableError: nothing was sent/);
  assert.ok(await new Client(`qserver://${down},${serverAddress}?retry=0&timeout=60`).enqueue('hosts', 'x'));
});

test('TLS to a plain port is explained', () => assert.rejects(new Client(`qservers://${serverAddress}?retry=0`).counts('a'), /TLS/));

test('concurrent calls keep their order and pass a waiting reserve', async () => {
  const waiting = client.reserve('order', { wait: 600 });
  const calls = Promise.all(Array.from({ length: 2000 }, (_, i) => client.enqueue('order', String(i))));
  await client.close();
  assert.equal(String((await waiting).body), '0');
  assert.ok((await calls).every((id, i, ids) => id > (ids[i - 1] ?? 0)));
});

test('a refused bulk enqueue reports what was stored', async () => {
  const error = await client.enqueueMany('partial', ['a', Buffer.alloc(100_000), 'c']).catch((error) => error);
  assert.ok(error instanceof qserver.TooLargeError, error);
  assert.deepEqual([...error.stored.keys()], [0, 2]);
});

test('a refused job is not resent after a later one was stored', async (t) => {
  const responses = ['NS', 'HD c1', 'SERVER_ERROR no leader', 'HD c2', 'HD c3'];
  const server = net.createServer((socket) => createInterface({ input: socket }).on('error', () => {}).on('line', (line) => {
    if (line.startsWith('stats ')) socket.write('END\r\n');
    if (line === 'version') socket.write('VERSION 2.0.0\r\n');
    if (line.startsWith('ms ')) socket.write(`${responses.shift()}\r\n`);
  }));
  await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve));
  const producer = new qserver.Client(`127.0.0.1:${server.address().port}?timeout=50&retry=50`);
  t.after(() => producer.close().then(() => server.close()));
  const error = await producer.enqueueMany('q', ['a', 'b', 'c']).catch((error) => error);
  assert.ok(error instanceof qserver.NotStoredError, String(error));
  assert.deepEqual([...error.stored.keys()], [1, 2]);
});

test('an unanswered purge is not repeated', async (t) => {
  let purges = 0;
  const server = net.createServer((socket) => socket.on('data', (data) => {
    if (!String(data).startsWith('ma ')) return socket.write('EN\r\n');
    purges++;
    socket.destroy();
  }));
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  await assert.rejects(new Client(`127.0.0.1:${server.address().port}`).purge('q'), /UnavailableError: outcome unknown/);
  assert.equal(purges, 1);
});

test('a function runs asynchronous jobs concurrently', async () => {
  await client.enqueueMany('async', ['a', 'b', 'c', 'd']);
  const started = [];
  const worker = new Worker(() => new Promise((resolve) => {
    if (started.push(resolve) < 3) return;
    worker.stop();
    for (const finish of started) finish();
  }), { url, queues: 'async', concurrency: 3 });
  await worker.run();
  assert.deepEqual(await client.counts('async'), { ...empty, ready: 1 });
});

for (const [timeout, reasons] of [
  [0, { callback: /MailError: in a callback/, killed: /exited with SIGKILL/, message: /MailError: after a message/ }],
  [0.5, { program: /TimeoutError/ }],
]) {
  test(`a module's failures have reasons: ${Object.keys(reasons)}`, async () => {
    const queue = `faulty${timeout}`;
    const { length } = await client.enqueueMany(queue, Object.keys(reasons));
    const lines = [];
    const log = (line) => lines.push(line) === length && worker.stop();
    const worker = new Worker(new URL('faulty.mjs', import.meta.url), { url, queues: queue, timeout, backoff: 600, log });
    await worker.run();
    Object.values(reasons).forEach((reason, i) => assert.match(lines[i], reason));
    assert.deepEqual(await client.counts(queue), { ...empty, delayed: length });
  });
}

test('a stopped process is continued and logged', { timeout: 60_000, skip: process.platform !== 'linux' }, async (t) => {
  await client.enqueue('suspended', 'stopped');
  const log = (line) => /was stopped/.test(line) && worker.stop();
  const worker = new Worker(new URL('faulty.mjs', import.meta.url), { url, queues: 'suspended', timeout: 50, log });
  t.after(() => worker.stop());
  await worker.run();
  assert.deepEqual(await client.counts('suspended'), empty);
});

test('a handler that cannot be loaded takes no job', async () => {
  await client.enqueue('unloaded', 'x');
  await assert.rejects(new Worker('missing.js', { url, queues: 'unloaded' }).run(), /cannot load the handler .*missing\.js/);
  assert.equal((await client.reserve('unloaded')).attempt, 1);
});

test('a worker stops while its handler is loading', { timeout: 60_000 }, async () => {
  const worker = new Worker(new URL('data:text/javascript,setInterval(() => {}, 1000); await new Promise(() => {})'), { url, queues: 'loading' });
  const stopped = worker.run();
  worker.stop();
  await stopped;
});

test('a reason includes the errors of an AggregateError', async () => {
  await client.enqueue('aggregate', 'x');
  await client.fail(await client.reserve('aggregate'), new AggregateError([new Error('connect ECONNREFUSED')]), { backoff: 0.001 });
  assert.match((await client.reserve('aggregate', { wait: 60 })).error, /Caused by Error: connect ECONNREFUSED/);
});

/** Forwards to the server, passing each chunk of its responses to relay. Returns the address. */
async function proxy(t, relay) {
  const [host, port] = serverAddress.split(':');
  const server = net.createServer((socket) => {
    const upstream = net.connect(port, host).on('data', (chunk) => relay(chunk, socket));
    socket.pipe(upstream);
    for (const end of [socket, upstream]) end.unref().on('error', () => {});
  });
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `127.0.0.1:${server.address().port}`;
}

test('a job is kept if the connection breaks before its details', async (t) => {
  const id = await client.enqueue('cut', 'payload');
  const address = await proxy(t, (chunk, socket) => {
    const at = chunk.indexOf('payload\r\n');
    if (at >= 0) socket.end(chunk.subarray(0, at + 9));
    else socket.write(chunk);
  });
  assert.equal((await new Client(`${address}?timeout=60`).reserve(['other', 'cut'], { lease: 600 }))?.id, id);
});

test('an ack leaves silent hosts without waiting for a timeout longer than the lease', { timeout: 60_000 }, async (t) => {
  await client.enqueue('silent', 'x');
  let started = false;
  const silent = await proxy(t, (chunk, socket) => started || socket.write(chunk));
  const next = await proxy(t, (chunk, socket) => {
    if (!started) return socket.destroy();
    worker.stop();
    socket.write(chunk);
  });
  const worker = new Worker(() => { started = true; }, { url: `${silent},${silent},${next}?timeout=600`, queues: 'silent', lease: 3 });
  await worker.run();
  assert.ok(started);
});
