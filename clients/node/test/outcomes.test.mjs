// What api.test.mjs cannot cover, because that also runs against the previous release.
import assert from 'node:assert/strict';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'qserver';
import { startServer } from './server.mjs';

const { address, http } = await startServer();
const client = new Client(`${address}?timeout=60`);
const reserve = (queue) => client.reserve(queue, { lease: 600 });

for (const [queue, release, first] of [
  ['fail', (job) => client.fail(job, 'no', { backoff: 0.001 }), 'b'],
  ['keep', (job) => client.fail(job, 'no', { backoff: 0.001, position: 'keep' }), 'a'],
  ['delay', (job) => client.requeue(job, { delay: 0.001 }), 'b'],
  ['requeue', (job) => client.requeue(job), 'a'],
]) {
  test(`the position after a release: ${queue}`, { timeout: 60_000 }, async () => {
    await client.enqueueMany(queue, ['a', 'b']);
    assert.ok(await release(await reserve(queue)));
    while ((await client.counts(queue)).ready < 2) await sleep(10);
    assert.equal(String((await reserve(queue)).body), first);
  });
}

test('ackFailed counts a failure', async () => {
  await client.enqueue('handled', 'x');
  await client.ackFailed(await reserve('handled'), new Error('no'));
  const queue = await (await fetch(`http://${http}/api/v1/queues/handled`)).json();
  assert.deepEqual([queue.handled_failures_total, queue.items, queue.dead], [1, 0, 0]);
});
