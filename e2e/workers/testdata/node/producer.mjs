// The producer of the conformance suite.
import { createInterface } from 'node:readline';
import { Client } from 'qserver';

const client = new Client(process.argv[2]);
for await (const line of createInterface({ input: process.stdin })) {
  const { queue, bodies: encoded, bulk, options: { cancel, unique, cancel_batch: cancelBatch, batch_info: batchInfo, group_limit: groupLimit, ...options } } = JSON.parse(line);
  if (groupLimit) options.groupLimit = groupLimit;
  if (options.at) options.at = new Date(options.at * 1000);
  const bodies = encoded.map((body) => Buffer.from(body, 'base64'));
  try {
    let ids;
    if (cancel) ids = [await client.cancel(queue, options.key)];
    else if (cancelBatch) await client.cancelBatch(options.batch);
    else if (batchInfo) ids = await client.batchInfo(options.batch).then(({ state, canceled }) => [state, Boolean(canceled)]);
    else if (!bulk) ids = [await client[unique ? 'add' : 'enqueue'](queue, bodies[0], options)];
    else if (!unique && !options.key) ids = await client.enqueueMany(queue, bodies, options);
    else ids = await client[unique ? 'addMany' : 'enqueueMany'](queue, bodies.map((body) => ({ body, ...options })));
    console.log(JSON.stringify({ ids }));
  } catch (error) {
    console.log(JSON.stringify({ error: String(error) }));
  }
}
