import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { dirname } from 'node:path';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, PermanentError, RetryLater } from 'qserver';
import { Server, makeJob } from 'qserver/testing';
import { temporaryDirectory } from './server.mjs';

// The tests share this server, and use different queues. The process must exit although nothing closes it.
const server = new Server({ prefix: 'shop.' });
const client = new Client();
const texts = async (...args) => (await server.bodies(...args)).map(String);
const socketOf = (url) => decodeURIComponent(url.trim().slice('qserver://'.length));

function setVariables(t, variables) {
  const before = { ...process.env };
  Object.assign(process.env, variables);
  t.after(() => {
    for (const name of Object.keys(variables)) delete process.env[name];
    Object.assign(process.env, before);
  });
}

test('makeJob has the fields of a real job', async () => {
  await client.enqueue('made', 'é');
  const job = makeJob('made', 'é', { id: 7 });
  await server.drain((real) => assert.deepEqual({
    ...Object.fromEntries(Object.entries(real)), id: 7, receipt: '0', enqueuedAt: job.enqueuedAt, signal: job.signal,
  }, job), 'made');
  assert.equal(job.signal.aborted, false);
  assert.equal(makeJob('made', '{"kind":"ship","params":1}').kind, 'ship');
});

test('bodies', async () => {
  const [queue, large] = ['é?&#', randomBytes(70_000)];
  assert.deepEqual([await server.bodies(queue), await server.makeDue(queue)], [[], 0]);

  await client.enqueue(queue, 'later', { delay: 3600 });
  await client.enqueue(queue, large);
  await client.enqueueMany(queue, Array.from({ length: 101 }, (_, n) => ({ body: '', group: n % 2 }))); // more than a page
  assert.deepEqual(await server.bodies(queue), [Buffer.from('later'), large, ...Array(101).fill(Buffer.of())]);
  assert.deepEqual(await texts(queue, 'delayed'), ['later']);
  assert.equal(await server.makeDue(queue), 1);
  assert.equal((await server.bodies(queue, 'ready')).length, 103);
  await assert.rejects(server.bodies(queue, 'failed'), /invalid state/);
});

test("drain throws the handler's own error, and the job is retried when due", async () => {
  const bug = new Error('bug');
  await client.enqueue('failing', 'a');
  for (const handler of [() => { throw bug; }, () => Promise.reject(bug), () => [sleep(1), Promise.reject(bug)]]) {
    await assert.rejects(server.drain(handler, 'failing'), (error) => error === bug);
    assert.equal(await server.drain(assert.fail, 'failing'), 0);
    await server.makeDue('failing');
  }

  assert.equal(await server.drain((job) => assert.equal(job.attempt, 4), 'failing'), 1);
  assert.deepEqual(await client.counts('failing'), { ready: 0, reserved: 0, delayed: 0, dead: 0 });
});

test('RetryLater and PermanentError', async () => {
  await client.enqueue('outcomes', 'a');
  assert.equal(await server.drain(() => Promise.reject(new RetryLater(0.001)), 'outcomes'), 1);
  await sleep(10);
  assert.equal(await server.makeDue('outcomes'), 1);

  await assert.rejects(server.drain((job) => Promise.reject(new PermanentError(`attempt ${job.attempt}`)), 'outcomes'), /attempt 1/);
  assert.deepEqual([await texts('outcomes'), await texts('outcomes', 'dead')], [[], ['a']]);
});

test('drain has a limit', async () => {
  await client.enqueue('endless', 'a');
  await assert.rejects(server.drain((job) => client.enqueue('endless', `${job.body}a`), 'endless', { limit: 3 }), /after 3 jobs/);
  assert.deepEqual(await texts('endless'), ['aaaa']);
  assert.equal(await server.drain(() => {}, 'endless', { limit: 1 }), 1);
});

test('callbacks run in the same drain', async () => {
  await client.openBatch('stages', 'never closed');
  await client.enqueue('stages', '');
  assert.equal(await server.drain(async (job) => {
    if (job.queue !== 'stages' || job.body.length === 20) return;
    const batch = await client.openBatch('stages', `${job.body}a`);
    await client.enqueue('members', '', { batch });
    await client.closeBatch(batch);
  }, ['stages', 'members']), 41);
});

// Removing the members takes the server far longer than a request.
test('drain waits for a callback', async () => {
  const batch = await client.openBatch('canceled', 'callback');
  await client.enqueueMany('removed', Array(3000).fill(''), { batch });
  await client.cancelBatch(batch);
  assert.equal(await server.drain(() => {}, 'canceled'), 1);
});

test('reset forgets everything, and clients keep working', async () => {
  async function fill() {
    await client.openBatch('reset', '', { name: 'b' });
    assert.ok(await client.enqueue('reset', '1', { dedup: 'd' }));
    assert.ok(await client.add('reset', '2', { key: 'k' }));
  }

  await fill();
  execFileSync(process.env.QSERVER_BIN || 'qserver', ['set', 'shop.reset', 'max_items=1']);
  const addresses = () => [process.env.QSERVER_URL, process.env.QSERVER_ADMIN];
  const before = addresses();
  await server.reset();
  assert.deepEqual(addresses(), before);
  await fill();
  assert.deepEqual(await texts('reset'), ['1', '2']);
  assert.equal(await client.purge('reset'), 2);
});

test('inherited variables and a long temporary path do no harm', async (t) => {
  const long = `${temporaryDirectory()}/${'x'.repeat(120)}`;
  mkdirSync(long);
  setVariables(t, { TMPDIR: long, QSERVER_URL: `${long}/other`, QSERVER_MAX_ITEM_SIZE: '1KiB', QSERVER_TOKEN: 'secret' });

  const second = new Server();
  await new Client().enqueue('{mail}', 'x'.repeat(2000));
  assert.deepEqual([(await second.bodies('{mail}')).length, await server.bodies('{mail}')], [1, []]);
  assert.equal(process.env.QSERVER_TOKEN, undefined);

  await second.close();
  assert.ok(!existsSync(dirname(socketOf(second.url))));
  await assert.rejects(second.reset(), /closed/);
  await second.close();
});

test('relay ignores the variables that select a database or server, and reports a failure', async (t) => {
  const path = `${temporaryDirectory()}/qserver`;
  const script = `[ "$1" = relay ] || exec '${process.env.QSERVER_BIN || 'qserver'}' "$@"
    echo "$DATABASE_URL,$PGHOST,$PGPASSWORD,$QSERVER_URL" >&2; exit 1`;
  writeFileSync(path, `#!/bin/sh\n${script}`, { mode: 0o700 });
  setVariables(t, { QSERVER_BIN: path, DATABASE_URL: 'real', PGHOST: 'real', PGPASSWORD: 'secret' });

  const second = new Server({ prefix: 'shop.' });
  await assert.rejects(second.relay(), /test database/);
  process.env.QSERVER_URL = `${path}.absent`;
  await assert.rejects(second.relay('given'), (error) => error.message.includes(`given,,secret,${second.url}`));
  await second.close();
});

test('the inherited server is off limits', async (t) => {
  const path = `${temporaryDirectory()}/real`;
  const real = createServer((connection) => connection.destroy()).listen(path).unref();
  setVariables(t, { QSERVER_URL: `qserver://${encodeURIComponent(path)}?retry=0` });

  const early = new Client(process.env.QSERVER_URL);
  const second = new Server();
  await assert.rejects(early.enqueue('mail', ''), /create the test server before/);
  await second.close();
  real.close();
});

test('reset starts no process', async (t) => {
  const path = `${temporaryDirectory()}/qserver`;
  writeFileSync(path, `#!/bin/sh\nexec '${process.env.QSERVER_BIN || 'qserver'}' "$@"`, { mode: 0o700 });
  setVariables(t, { QSERVER_BIN: path });

  const second = new Server();
  await second.bodies('mail');
  writeFileSync(path, '#!/bin/sh\nexit 1');
  await second.reset();
  await second.close();
});

test('reset replaces a server that cannot start over, as when its port was taken', async (t) => {
  const path = `${temporaryDirectory()}/qserver`;
  const binary = process.env.QSERVER_BIN || 'qserver';
  // The first server's input ends at the reset, so it exits.
  const script = `if [ "$1" = test-server ] && mkdir "$0.started"; then read -r line | '${binary}' "$@"; else exec '${binary}' "$@"; fi`;
  writeFileSync(path, `#!/bin/sh\n${script}`, { mode: 0o700 });
  setVariables(t, { QSERVER_BIN: path });

  const second = new Server();
  await new Client().enqueue('mail', '');
  await second.reset();
  assert.deepEqual(await second.bodies('mail'), []);
  await second.close();
});

test('an unusable binary gets a clear error', async (t) => {
  const path = `${temporaryDirectory()}/qserver`;
  setVariables(t, { QSERVER_BIN: path });
  assert.throws(() => new Server(), /ENOENT.*go install.*QSERVER_BIN/);

  writeFileSync(path, '#!/bin/sh\necho qserver 1.9.0', { mode: 0o700 });
  assert.throws(() => new Server(), /2\.0 or later.*1\.9\.0.*go install/);

  writeFileSync(path, '#!/bin/sh\n[ "$1" = -version ] && exec echo qserver 2.0.0\necho no space >&2; exit 3');
  await assert.rejects(new Server().bodies('mail'), /status 3\nno space/);
});

test('an early client is reported, and the server ends with a killed test process', async () => {
  const script = `new (require('qserver').Client)();
    const server = new (require('qserver/testing').Server)();
    server.bodies('mail').then(() => console.log(server.url));
    process.stdin.resume();`;
  const env = { ...process.env, QSERVER_URL: `${temporaryDirectory()}/other` };
  const child = spawn(process.execPath, ['-e', script], { cwd: new URL('.', import.meta.url), env, detached: true });
  const warned = child.stderr.toArray();
  const socket = socketOf(String(await once(child.stdout, 'data')));

  const connection = connect(socket).on('error', () => {}).resume();
  await once(connection, 'connect');
  process.kill(-child.pid, 'SIGKILL');
  await new Promise((closed) => connection.on('close', closed));
  while (existsSync(dirname(socket))) await sleep(5);
  assert.match((await warned).join(''), /created before the test server/);
});
