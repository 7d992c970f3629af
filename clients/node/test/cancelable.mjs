// A handler whose job, if it has a key, cancels itself. The body is the server's URL.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'qserver';

export async function work(job) {
  assert.equal(structuredClone(job).id, job.id);
  const client = new Client(String(job.body));

  if (job.key) {
    for (const noOptions of [undefined, null, 0, 'k']) {
      assert.equal(await client.cancel(job.queue, job.key, noOptions), false);
    }
    assert.equal(await client.cancel(job.queue, job.key, { running: true }), true);
    await sleep(600_000, null, { signal: job.signal });
  }

  // The other jobs meet here. In two slots, the second of them starts only after the canceled job has ended.
  await client.enqueue(`${job.queue}-started`, '');
  while ((await client.counts(`${job.queue}-started`)).ready < 2) await sleep(10);
  await client.enqueue(`${job.queue}-aborted`, String(job.signal.aborted));

  job.signal = 'its own';
  assert.equal({ ...job }.signal, 'its own');
}
