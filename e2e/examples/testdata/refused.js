// node refused.js memjs|memcached: see refusals_shown_test.go.
const { promisify } = require('util');

const library = process.argv[2];
const Library = require(library);

async function run(port, call, key, size, username, password) {
  const [address, body] = [`127.0.0.1:${port}`, 'x'.repeat(size)];
  if (library === 'memcached') {
    const client = new Library(address, { timeout: 60000 });
    return promisify(client[call]).apply(client, call === 'get' ? [key] : [key, body, 0]);
  }

  const options = { username, password, timeout: 60, conntimeout: 60, retries: 1, logger: { log() {} } };
  const client = Library.Client.create(address, options);
  const reply = call === 'get' ? client.get(key).then(({ value }) => value) : client.set(key, body, {});

  // memjs never settles a request whose connection the server closes.
  const closed = new Promise((resolve) => client.servers[0]._socket.once('close', () => setImmediate(resolve)));
  return Promise.race([reply, closed]);
}

async function main() {
  for (const line of require('fs').readFileSync(0, 'utf8').trim().split('\n')) {
    console.log(await run(...line.split(' ')).then((result) => (result ? 'ok' : 'nothing'), String));
  }
  process.exit();
}

main();
