// The producer of the conformance suite.
import { createInterface } from 'node:readline';
import { Client } from 'qserver';

const client = new Client(process.argv[2]);
for await (const line of createInterface({ input: process.stdin })) {
  const { queue, bodies: encoded, bulk, options } = JSON.parse(line);
  const bodies = encoded.map((body) => Buffer.from(body, 'base64'));
  try {
    const ids = bulk ? await client.enqueueMany(queue, bodies, { ...options }) : [await client.enqueue(queue, bodies[0], options)];
    console.log(JSON.stringify({ ids }));
  } catch (error) {
    console.log(JSON.stringify({ error: String(error) }));
  }
}
