// The Node.js worker of BenchmarkTargetKinds, which describes its input and output.
import { createInterface } from 'node:readline';
import { Client, Worker, kinds } from 'qserver';

const JOBS = 10_000;
const client = new Client();
const { body, router } = kinds();
const text = body('ship', { id: 7, to: 'ann@example.com', items: ['tea', 'cups', 'a kettle'] });

async function jobsPerSecond(typed) {
  let done = 0;
  const ship = ({ id }) => {
    if (id === 7 && ++done === JOBS) worker.stop();
  };
  const handler = typed ? router({ ship }) : (job) => ship(JSON.parse(job.body.toString()).params);
  const worker = new Worker(handler, { queues: 'node', concurrency: 100, log: console.error });
  await client.enqueueMany('node', Array(JOBS).fill(typed ? text : text.replace('kind', 'name')));

  const began = performance.now();
  await worker.run();
  return JOBS / ((performance.now() - began) / 1000);
}

for await (const line of createInterface({ input: process.stdin })) console.log(await jobsPerSecond(line === 'typed'));
