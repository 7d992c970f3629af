// node first_job.js PORT: enqueues a job with the package memcached, prints it, and acks it by its receipt.
const { promisify } = require('node:util');
const Memcached = require('memcached');

const client = new Memcached(`127.0.0.1:${process.argv[2]}`, { timeout: 60000 });
const call = (command, ...args) => promisify(client[command]).apply(client, args);

async function main() {
  await call('set', 'mail', 'ann@example.com', 0);
  const key = 'mail/lease=60';
  const data = await call('gets', key);
  console.log(data[key]);
  await call('del', `mail/id=${data.cas}`);
  client.end();
}

main();
