import assert from 'node:assert/strict';
import { once } from 'node:events';
import net from 'node:net';
import test from 'node:test';
import { BatchAbortedError, BatchExistsError, Client, NoBatchError, TooLargeError } from 'qserver';
import { startServer } from './server.mjs';

const { address } = await startServer('-max-item-size', '1KiB');
const patient = '?timeout=60&retry=60';
const client = new Client(address + patient);
const reserve = (queue, from = client) => from.reserve(queue, { wait: 60, lease: 600 });

function assertStatus({ id, openedMs, ...got }, want) {
  assert.ok(id > 0 && openedMs > 0, `got the ID ${id} and the time ${openedMs}`);
  const defaults = { state: 'closed', total: 0, pending: 0, done: 0, dead: 0, removed: 0, succeeded: false };
  assert.deepEqual(got, { ...defaults, ...want });
}

/** Returns a client that loses the first response that matches. Its connection breaks once meanwhile has finished. */
async function losing(t, matches, meanwhile = () => {}) {
  let lost = false;
  const server = net.createServer((socket) => {
    const upstream = net.connect(...address.split(':').reverse());
    for (const end of [socket, upstream]) end.unref().on('error', () => {});
    socket.pipe(upstream).on('data', async (chunk) => {
      if (lost || !matches(String(chunk))) return socket.write(chunk);

      lost = true;
      upstream.destroy();
      await meanwhile();
      socket.destroy();
    });
  });
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return new Client(`127.0.0.1:${server.address().port}${patient}`);
}

const isSuccess = (response) => response.startsWith('HD');

for (const [options, queue, name] of [['', 'reports', 'import7'], ['&prefix=shop.', 'shop.a:b,%41', '輸入100%41+']]) {
  test(`the life of a batch in ${queue}`, async () => {
    const shop = new Client(address + patient + options);
    const batch = await shop.openBatch(queue, 'finish', { name, trace: 't' });
    await assert.rejects(shop.openBatch(queue, '', { name }), BatchExistsError);
    await shop.enqueue('rows', 'a', { batch });
    await shop.closeBatch(batch);

    const member = await reserve('rows', shop);
    const add = () => shop.add('rows', '', { key: 1, batch: member.batch });
    assert.deepEqual([await add(), await add()], [true, false]);
    await shop.ack(member);
    assertStatus(await shop.batchInfo(batch), { batch, total: 2, pending: 1, done: 1 });
    await shop.ack(await reserve('rows', shop));

    const callback = await reserve(queue, shop);
    assert.deepEqual([String(callback.body), callback.trace, callback.batch], ['finish', 't', undefined]);
    assertStatus(callback.batchResult, { batch, total: 2, done: 2, succeeded: true });

    assert.equal(await shop.batchInfo(batch), null);
    await assert.rejects(shop.enqueue('rows', 'late', { batch }), NoBatchError);
    await assert.rejects(shop.closeBatch(batch), NoBatchError);
    await assert.rejects(shop.abortBatch(batch), NoBatchError);
  });
}

test('an aborted batch waits for its members', async () => {
  const idle = await client.openBatch('idle', '', { idle: 1 });
  const batch = await client.openBatch('aborted', '');
  await Promise.all([client.enqueue('doomed', '', { batch }), client.abortBatch(batch)]);
  await assert.rejects(client.closeBatch(batch), BatchAbortedError);

  await client.bury(await reserve('doomed'), 'no');
  assertStatus((await reserve('aborted')).batchResult, { batch, state: 'aborted', total: 1, dead: 1 });
  assertStatus((await reserve('idle')).batchResult, { batch: idle, state: 'aborted' });
});

test('cancelBatch stops the unfinished enqueues instead of waiting for them', async () => {
  const batch = await client.openBatch('canceled', '');
  function* endless() {
    for (;;) yield '';
  }

  const isRefusal = (error) => error instanceof BatchAbortedError || error instanceof NoBatchError;
  const enqueuing = assert.rejects(client.enqueueMany('unwanted', endless(), { batch }), isRefusal);
  const member = await reserve('unwanted');
  await client.cancelBatch(member.batch);
  await enqueuing;
  assert.equal(await client.ack(member), false);

  const { state, canceled, total, removed } = (await reserve('canceled')).batchResult;
  assert.deepEqual([state, canceled, removed], ['aborted', true, total]);
});

test('closeBatch waits for later chunks and resends, and close waits for it', async (t) => {
  const batch = await client.openBatch('chunks', '');
  const producer = await losing(t, isSuccess);
  const total = 3001;

  const order = [];
  producer.enqueueMany('many', Array(total).fill(''), { batch }).then(() => order.push('enqueued'));
  producer.closeBatch(batch).then(() => order.push('closed'));
  await producer.close();

  assertStatus(await client.batchInfo(batch), { batch, total, pending: total });
  assert.deepEqual(order, ['enqueued', 'closed']);
});

test('closeBatch does not wait for the enqueues of another batch', async () => {
  const [busy, batch] = [await client.openBatch('busy', ''), await client.openBatch('busy', '')];
  let closed = false;
  function* endless() {
    while (!closed) yield '';
  }

  const enqueuing = client.enqueueMany('endless', endless(), { batch: busy });
  await client.closeBatch(batch).finally(() => { closed = true; });
  await enqueuing;
  assertStatus((await reserve('busy')).batchResult, { batch, succeeded: true });
});

for (const [body, Type] of [[Buffer.alloc(2000), TooLargeError], [7, TypeError]]) {
  test(`an enqueue that fails with ${Type.name} keeps only its own batch open`, async () => {
    const [batch, bystander] = [await client.openBatch('refused', ''), await client.openBatch('refused', '')];
    await Promise.all([
      assert.rejects(client.enqueue('rows', body, { batch }), Type),
      assert.rejects(client.closeBatch(batch), (error) => error.cause instanceof Type),
      client.closeBatch(bystander),
    ]);

    assertStatus(await client.batchInfo(batch), { batch, state: 'open' });
    await client.closeBatch(batch); // the caller now knows of the failure
  });
}

test('lost responses', async (t) => {
  const batch = await (await losing(t, isSuccess)).openBatch('lost', '');

  let callback;
  const closer = await losing(t, isSuccess, async () => { callback = await reserve('lost'); });
  await closer.closeBatch(batch);
  assertStatus(callback.batchResult, { batch, succeeded: true });

  // A connection that broke while it was idle does not hide that the batch is gone.
  let broken = false;
  const stale = await losing(t, () => broken);
  await stale.counts('lost');
  broken = true;
  await assert.rejects(stale.closeBatch(batch), NoBatchError);
});

test('invalid arguments', async () => {
  for (const name of ['', 'a b', 'a:b', 'a/close', 'a,close', '\ud800', 'n'.repeat(129)]) {
    await assert.rejects(client.openBatch('q', '', { name }), TypeError);
  }
  for (const batch of ['', 'name', 'q:', ':name', 'q/delay=9:name', 'q:name,retry', Promise.resolve('q:name')]) {
    await assert.rejects(client.enqueue('q', '', { batch }), TypeError);
    await assert.rejects(client.closeBatch(batch), TypeError);
  }

  await assert.rejects(client.openBatch('q', '', { delay: 1 }), /unknown option delay/);
  await assert.rejects(client.enqueue('q', '', { batch: 'q:name', key: 1 }), /use add/);
  await assert.rejects(client.enqueueMany('q', [{ body: '', batch: 'q:name' }]), /shared options/);
});
