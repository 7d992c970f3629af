// Fills or works a queue with qserver's package or BullMQ. bench/workers_driver.go describes the input and the output.
'use strict';

/**
 * @typedef {object} Library
 * @property {string} name
 * @property {(bodies: string[]) => Promise<unknown>} enqueue
 * @property {(handle: (body: string) => void, done: Promise<void>) => Promise<void>} work
 * @property {() => Promise<Record<string, number>>} counts
 * @property {() => Promise<void>} close
 */

const task = JSON.parse(require('node:fs').readFileSync(0, 'utf8'));
const QUEUE = 'node';
const BATCH = 1000;

/** @returns {Library} */
function qserver() {
  const { Client, Worker } = require('./qserver');
  const url = `qserver://${task.address}`;
  const client = new Client(url);
  return {
    name: 'qserver',
    enqueue: (bodies) => client.enqueueMany(QUEUE, bodies),
    async work(handle, done) {
      const options = { url, queues: QUEUE, concurrency: task.concurrency };
      const worker = new Worker(async (job) => handle(job.body.toString()), options);
      done.then(() => worker.stop());
      await worker.run();
    },
    counts: () => client.counts(QUEUE),
    close: () => client.close(),
  };
}

/** @returns {Library} */
function bullmq() {
  const { Queue, Worker } = require('bullmq');
  const [host, port] = task.address.split(':');
  const connection = { host, port: Number(port) };
  const queue = new Queue(QUEUE, { connection, defaultJobOptions: { removeOnComplete: true } });
  return {
    name: `BullMQ ${require('./package.json').dependencies.bullmq}`,
    enqueue: (bodies) => queue.addBulk(bodies.map((data) => ({ name: 'job', data }))),
    async work(handle, done) {
      const worker = new Worker(QUEUE, async (job) => handle(job.data), { connection, concurrency: task.concurrency });
      await done;
      await worker.close();
    },
    counts: () => queue.getJobCounts(),
    close: () => queue.close(),
  };
}

/** @returns {{ seconds: number, cpuMicros: number }} */
function readClocks() {
  const { user, system } = process.cpuUsage();
  return { seconds: performance.now() / 1000, cpuMicros: user + system };
}

/** @param {Library} library */
async function fill(library) {
  for (let i = 0; i < task.fill.length; i += BATCH) {
    await library.enqueue(task.fill.slice(i, i + BATCH));
  }
  return {};
}

/** @param {Library} library */
async function work(library) {
  const result = { library: `${library.name}, Node.js ${process.versions.node}`, bodies: [] };
  let finish;
  const done = new Promise((resolve) => {
    finish = resolve;
  });

  await library.work((body) => {
    const count = result.bodies.push(body);
    if (count === task.untimed) {
      result.start = readClocks();
    }
    if (count === task.jobs) {
      result.end = readClocks();
      finish();
    }
  }, done);

  result.left = Object.values(await library.counts()).reduce((sum, count) => sum + count);
  return result;
}

async function main() {
  const library = task.rival ? bullmq() : qserver();
  const result = await (task.fill ? fill(library) : work(library));
  await library.close();
  console.log(JSON.stringify(result));
}

main();
