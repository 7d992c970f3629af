// How a worker starts and stops inside an application.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { describe, it } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client, Worker } from 'qserver';
import { startServer, temporaryDirectory } from './server.mjs';

const { address } = await startServer();
const url = `${address}?timeout=60`;
const client = new Client(url);
const directory = temporaryDirectory();
const empty = { ready: 0, reserved: 0, delayed: 0, dead: 0 };

/** Runs a program that can call start for a worker. Sends SIGTERM during its job, which ends after that. */
async function terminate(t, queue, program) {
  writeFileSync(`${directory}/${queue}.js`, `
    const { existsSync } = require('node:fs');
    const { Worker } = require(${JSON.stringify(createRequire(import.meta.url).resolve('qserver'))});
    async function work() {
      console.log('running');
      while (!existsSync(__filename + '.end')) await new Promise((resolve) => setTimeout(resolve, 20));
    }
    function start() {
      const worker = new Worker(work, { url: '${url}', queues: '${queue}', lease: 600, info() {} });
      worker.run();
      return worker;
    }
    ${program}`);
  await client.enqueue(queue, 'x');
  const host = spawn(process.execPath, [`${directory}/${queue}.js`]);
  t.signal.addEventListener('abort', () => host.kill('SIGKILL'));
  const exited = once(host, 'exit');

  await once(host.stdout, 'data');
  host.kill('SIGTERM');
  await sleep(100); // time for a host that does not wait to exit
  writeFileSync(`${directory}/${queue}.js.end`, '');
  return { host, exited };
}

describe('a worker in an application', { concurrency: true, timeout: 60_000 }, () => {
  const serve = "require('node:http').createServer().listen(0, '127.0.0.1');";

  for (const [queue, status, program] of [
    ['hooks', [null, 'SIGTERM'], `${serve}
      const worker = start();
      process.once('SIGTERM', () => worker.close().then(() => process.kill(process.pid, 'SIGTERM'))); // as NestJS does`],
    ['cluster', [0, null], `const cluster = require('node:cluster');
      if (cluster.isPrimary) {
        cluster.fork();
        process.on('SIGTERM', () => cluster.disconnect());
      } else {
        const worker = start();
        process.on('disconnect', () => worker.close());
      }`],
    ['thread', [0, null], `const threads = require('node:worker_threads');
      if (threads.isMainThread) {
        const thread = new threads.Worker(__filename);
        process.on('SIGTERM', () => thread.postMessage('close'));
      } else {
        const worker = start();
        threads.parentPort.once('message', () => worker.close());
      }`],
  ]) {
    it(`finishes its job, and lets the host exit: ${queue}`, async (t) => {
      const { exited } = await terminate(t, queue, program);
      assert.deepEqual(await exited, status);
      assert.deepEqual(await client.counts(queue), empty);
    });
  }

  it('says why SIGTERM has not ended the process', async (t) => {
    const { host } = await terminate(t, 'unhandled', `${serve} start();`);
    const [line] = await once(host.stderr, 'data');
    host.kill('SIGKILL');
    assert.match(String(line), /stopped on SIGTERM, but the process still runs/);
  });

  it('ignores the echo of a signal that arrives while the event loop is blocked', async () => {
    await client.enqueue('echo', 'x');
    const program = `const { once } = require('node:events');
      const interrupt = () => process.kill(process.pid, 'SIGINT');
      new (require('qserver').Worker)(async (job) => {
        interrupt();
        await once(process, 'SIGINT');
        interrupt();
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600);
        await once(process, 'SIGINT');
        console.log(job.signal.aborted);
      }, { url: '${url}', queues: 'echo', lease: 600, info() {} }).run();`;
    const { stdout } = await promisify(execFile)(process.execPath, ['-e', program], { timeout: 50_000 });
    assert.equal(stdout, 'false\n');
  });

  it('waits in every close for the ack, and says what it waits for', async () => {
    await client.enqueue('closing', 'x');
    const { promise: running, resolve: started } = Promise.withResolvers();
    const { promise: finished, resolve: finish } = Promise.withResolvers();
    const handler = () => {
      started();
      return finished;
    };
    const info = (line) => /waiting for running jobs: 1; a handler must call stop/.test(line) && finish();
    const worker = new Worker(handler, { url, queues: 'closing', lease: 600, info });

    void worker.run();
    await running;
    await Promise.race([worker.close(), worker.close()]);
    assert.deepEqual(await client.counts('closing'), empty);
  });

  it('enqueues under the fake timers of a test runner', async () => {
    const program = `const { Client } = require('qserver');
      globalThis.setTimeout = () => {};
      globalThis.process = Object.create(process, { nextTick: { value() {} } });
      new Client('${url}').enqueue('faked', 'x').then(() => console.log('stored'));`;
    const { stdout } = await promisify(execFile)(process.execPath, ['-e', program], { timeout: 50_000 });
    assert.equal(stdout, 'stored\n');
  });

  it('starts nothing after close', async () => {
    const worker = new Worker(assert.fail, { url, queues: 'closed', info: assert.fail });
    await worker.close();
    await worker.run();
  });

  it('names its servers and queues without the password, and closes while they are down', async () => {
    const socket = `${directory}/missing`;
    const lines = [];
    const { promise: retrying, resolve: log } = Promise.withResolvers();
    const options = { queues: ['a', 'b'], log, info: (line) => lines.push(line) };
    const worker = new Worker(assert.fail, { url: `qserver://ann:secret@${encodeURIComponent(socket)}?prefix=app:`, ...options });

    void worker.run();
    assert.match(await retrying, /retrying/);
    await worker.close();
    assert.deepEqual(lines, [`worker starting: server ${socket}, queues a,b (prefix app:)`]);
  });
});
