// The slots of a function handler share connections. A proxy watches and edits their commands.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import net from 'node:net';
import { createInterface } from 'node:readline';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client, Worker } from 'qserver';
import { startServer } from './server.mjs';

const { address } = await startServer();
const client = new Client(`${address}?timeout=60`);
const patient = { timeout: 60_000 };
const empty = { ready: 0, reserved: 0, delayed: 0, dead: 0 };

const isGet = (line) => line.includes('lease=');
const isAck = (line) => /^md \S+ Lid=\d+$/.test(line);
const isExtension = (line) => /^mg \S+ T\d/.test(line);

/** A command that the proxy answers with "no leader", while the server runs those behind it. */
const REFUSED = 'mn';

/**
 * Forwards to the server. edit(line, socket) returns what to send instead of each line, and may delay it and the
 * lines behind it. Returns a URL.
 */
async function proxy(t, edit) {
  const server = net.createServer({ noDelay: true }, (socket) => {
    const upstream = net.connect(...address.split(':').reverse()).setNoDelay();
    for (const end of [socket, upstream]) end.unref().on('error', () => {});

    let sent = Promise.resolve();
    createInterface({ input: socket, crlfDelay: Infinity }).on('error', () => {}).on('line', (line) => {
      const edited = edit(line, socket);
      sent = sent.then(async () => upstream.write(`${await edited ?? line}\r\n`));
    });
    createInterface({ input: upstream, crlfDelay: Infinity }).on('error', () => {}).on('line', (line) => {
      socket.write(`${line === 'MN' ? 'SERVER_ERROR no leader' : line}\r\n`);
    });
  });
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `127.0.0.1:${server.address().port}?timeout=60`;
}

async function until(t, condition) {
  while (!await condition()) await sleep(2, null, { signal: t.signal });
}

/** Starts a worker whose jobs run until the test calls their entry in running. */
function startWorker(t, options) {
  const state = { running: [], attempts: [], logged: [] };
  let finishing = false;
  const handler = (job) => {
    state.attempts.push(job.attempt);
    return finishing || new Promise((resolve) => { state.running.push(resolve); });
  };
  const worker = new Worker(handler, { lease: 600, log: (line) => state.logged.push(line), ...options });
  const result = worker.run();

  /** Ends all jobs, including future ones. */
  const finish = () => {
    finishing = true;
    for (const end of state.running) end();
  };
  const stop = () => {
    worker.stop();
    finish();
    return result;
  };
  t.after(() => { stop(); }); // the next test need not wait for the worker's last get
  return { ...state, finish, stop };
}

const drained = (t, queue) => until(t, async () => {
  const { ready, reserved } = await client.counts(queue);
  return ready + reserved === 0;
});

test('slots share three connections, and reserve no more jobs than they can run', patient, async (t) => {
  await client.enqueueMany('full', Array(100).fill('job'));
  const sockets = new Set();
  const gets = [];
  const url = await proxy(t, (line, socket) => {
    sockets.add(socket);
    if (isGet(line)) gets.push(line);
  });
  const worker = startWorker(t, { url, queues: 'full', concurrency: 20 });

  await until(t, () => worker.running.length === 20);
  for (const end of worker.running.slice(0, 5)) end();
  await until(t, () => worker.running.length === 25);
  assert.deepEqual(await client.counts('full'), { ...empty, ready: 75, reserved: 20 });

  await worker.stop();
  assert.deepEqual(await client.counts('full'), { ...empty, ready: 75 });
  assert.equal(sockets.size, 3);
  assert.equal(gets.length, 25);
  for (const get of gets) assert.match(get, /Pprocess=.*,slots=20$/);
});

test('neither an ack nor an extension waits behind a get, and a delayed ack keeps its lease', patient, async (t) => {
  await client.enqueue('waiting', 'job');
  const { promise: released, resolve: release } = Promise.withResolvers();
  let [waitingGets, acked, extensionsAfterAck] = [0, false, 0];
  const url = await proxy(t, (line) => {
    if (isExtension(line) && acked) extensionsAfterAck++;
    if (line.includes('t=1000ms') && ++waitingGets > 1) return released;
    if (isAck(line)) {
      acked = true;
      return until(t, () => extensionsAfterAck > 0);
    }

    // The worker believes in a short lease, which makes it extend soon. On a loaded machine, a real one would expire.
    return line.replace('lease=3000ms', 'lease=600').replace(/ T3 /, ' T600 ');
  });
  const worker = startWorker(t, { url, queues: 'waiting', concurrency: 3, lease: 3 });

  try {
    await until(t, () => worker.running.length === 1 && waitingGets > 1);
    worker.finish();
    await drained(t, 'waiting');
  } finally {
    release();
  }
});

for (const [queue, isRefused] of [['refused-get', isGet], ['refused-ack', isAck]]) {
  test(`jobs that arrive behind a ${queue} use no attempt`, patient, async (t) => {
    await client.enqueueMany(queue, Array(40).fill('job'));
    let [matches, requeues] = [0, 0];
    const url = await proxy(t, (line) => {
      if (line.includes('requeue')) requeues++;
      return isRefused(line) && ++matches === 4 ? REFUSED : line; // the second pipeline has the gets 3 to 10
    });
    const worker = startWorker(t, { url, queues: ['other', queue], concurrency: 10 });

    await until(t, () => worker.running.length === 10);
    worker.finish();
    await drained(t, queue);
    assert.deepEqual(worker.attempts, Array(40).fill(1));
    assert.ok(requeues > 0);
  });
}

test('slots that lose their connection together repeat their acks, and log the error once', patient, async (t) => {
  await client.enqueueMany('broken', Array(30).fill('job'));
  let acks = 0;
  const url = await proxy(t, (line, socket) => {
    if (!isAck(line) || acks === 30) return line;
    if (++acks === 30) socket.end();
    return new Promise(() => {});
  });
  const worker = startWorker(t, { url, queues: 'broken', concurrency: 30 });

  await until(t, () => worker.running.length === 30);
  worker.finish();
  await drained(t, 'broken');
  assert.equal(worker.attempts.length, 30);
  assert.equal(worker.logged.length, 1, worker.logged.join('\n'));
});

test('acks whose responses are lost together log one doubt', patient, async (t) => {
  await client.enqueueMany('doubt', Array(30).fill('job'));
  let first;
  const url = await proxy(t, (line, socket) => {
    if (isAck(line) && !first) (first = socket).cork(); // holds back the responses
    return isGet(line) && socket === first ? 'mg nothing' : line;
  });
  const worker = startWorker(t, { url, queues: 'doubt', concurrency: 30 });

  await until(t, () => worker.running.length === 30);
  worker.finish();
  await drained(t, 'doubt');
  first.destroy();
  await worker.stop();
  assert.equal(worker.logged.filter((line) => line.includes('lease lost, unless')).length, 1);
});

test('a job can transfer the memory of its body without harming others', patient, async (t) => {
  await client.enqueueMany('transfer', Array(10).fill('job'));
  const [bodies, logged] = [[], []];
  const worker = new Worker(({ body }) => {
    bodies.push(Buffer.from(structuredClone(body, { transfer: [body.buffer] })).toString());
  }, { url: `${address}?timeout=60`, queues: 'transfer', concurrency: 10, log: (line) => logged.push(line) });
  worker.run();
  t.after(() => worker.stop());

  await drained(t, 'transfer');
  assert.deepEqual(logged, []);
  assert.deepEqual(bodies, Array(10).fill('job'));
});

test('a server that lacks slots= ends the worker, which says to upgrade it', patient, async (t) => {
  const url = await proxy(t, (line) => line.replace('slots=', 'unheard_of='));
  await client.enqueue('old', 'job');

  const worker = new Worker(() => assert.fail('a job has started'), { url, queues: 'old', concurrency: 5, signals: [] });
  await assert.rejects(worker.run(), /too old for this request: upgrade it/);
  assert.equal((await client.counts('old')).ready, 1);
});

test('more slots work than the server allows reservations on a connection', patient, async (t) => {
  const url = `${(await startServer('-max-held', '2')).address}?timeout=60`;
  await new Client(url).enqueueMany('held', Array(10).fill('job'));
  const worker = startWorker(t, { url, queues: 'held', concurrency: 7 });

  await until(t, () => worker.running.length === 7);
  assert.deepEqual(worker.logged, []);
});

test('no job of a batch starts after a signal that arrived while another blocked', patient, async () => {
  await client.enqueueMany('signal', Array(20).fill('job'));

  // While the first two jobs block the event loop, the next ones pile up for a single turn.
  const script = `const { Worker } = require(${JSON.stringify(createRequire(import.meta.url).resolve('qserver'))});
    const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    let started = 0;
    new Worker(() => {
      if (++started === 3) process.kill(process.pid, 'SIGTERM');
      block(50);
    }, { url: '${address}?timeout=60', queues: 'signal', concurrency: 10, lease: 600 }).run()
      .then(() => console.log(started));`;
  const { stdout } = await promisify(execFile)(process.execPath, ['-e', script]);
  assert.equal(Number(stdout), 3);
  assert.deepEqual(await client.counts('signal'), { ...empty, ready: 17 });
});
