// What console.log and ps show of jobs and passwords.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import test from 'node:test';
import { fileURLToPath } from 'node:url';
import { inspect } from 'node:util';
import { Client, Worker } from 'qserver';
import { startServer } from './server.mjs';

const { address } = await startServer();
const url = `qserver://ann:s3cret@${address}?timeout=60`;
const client = new Client(url);

test('a job shows the size of its body and error', async () => {
  await client.enqueue('shown', 's3cret');
  const reserved = await client.reserve('shown');
  await client.fail(reserved, 'no s3cret', { backoff: 0.001 });
  assert.match(inspect(reserved), /body: <6 bytes>,\s+queue: 'shown'/);

  let worker;
  const job = await new Promise((resolve) => {
    worker = new Worker(resolve, { url, queues: ['shown'] });
    worker.run();
  });
  const shownWorker = inspect(worker, { depth: null, showHidden: true });
  await worker.close();
  assert.match(inspect(job), /body: <6 bytes>,.*error: <9 bytes>/s);
  assert.doesNotMatch(inspect(job), /Symbol/);
  assert.equal(job.error, 'no s3cret');
  assert.partialDeepStrictEqual(JSON.parse(JSON.stringify({ job, reserved })), { // as pino does
    job: { body: '<6 bytes>', error: '<9 bytes>', queue: 'shown', receipt: job.receipt },
    reserved: { body: '<6 bytes>', error: null },
  });
  assert.doesNotMatch(shownWorker, /s3cret/);
});

test('the process list shows no password', async (t) => {
  const [command, handler] = ['../bin/qserver-worker.js', 'choosy.mjs'].map((path) => fileURLToPath(new URL(path, import.meta.url)));
  const worker = spawn(process.execPath, [command, '--url', url, handler, 'listed']);
  t.after(() => worker.kill());
  await Promise.race([once(worker.stdout, 'data'), once(worker.stderr, 'data')]); // its start line
  assert.match(execFileSync('ps', ['-ww', '-o', 'args=', '-p', `${worker.pid}`], { encoding: 'utf8' }), /--url qserver:\/\/ann:\*{6}@/);
});
