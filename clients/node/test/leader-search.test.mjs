// Which addresses a search asks, and how a client moves. The servers are fakes, and names are resolved in this process.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import dns from 'node:dns';
import { once } from 'node:events';
import net from 'node:net';
import { createInterface } from 'node:readline';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client } from 'qserver';
import { Connection } from '../src/connection.js';
import { LeaderFinder } from '../src/leader.js';
import { createSearch } from '../src/leader-search.js';
import { Host, Server } from '../src/servers.js';
import { Session } from '../src/session.js';
import { parseUrl } from '../src/url.js';

const patient = { timeout: 60_000 };

/** Starts a server that answers stats with the result of onStats, and appends the body of each enqueue to bodies. */
async function fakeNode(t, onStats, bodies = []) {
  const sockets = [];
  const server = net.createServer((socket) => {
    sockets.push(socket);
    const respond = (line) => {
      if (line === 'stats') return onStats(socket);
      if (line === 'stats qserver') return 'END';
      if (line.startsWith('ms ')) return undefined;
      if (line.startsWith('md ')) return 'HD';
      if (line.startsWith('mg ')) return line.includes('info') ? 'VA 13\r\n{"receipt":7}' : 'VA 0 c7\r\n';
      bodies.push({ body: line, socket });
      return 'HD c1';
    };
    createInterface({ input: socket }).on('error', () => {}).on('line', (line) => {
      const response = respond(line);
      if (response) socket.write(`${response}\r\n`);
    });
  });
  t.after(() => server.close() && sockets.forEach((socket) => socket.destroy()));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return { address: `127.0.0.1:${server.address().port}`, sockets };
}

/** Lifts the limits of a search, which a loaded machine could exceed. */
function removeTimeouts(t) {
  const { send } = Connection.prototype;
  t.mock.method(Connection.prototype, 'send', function (command) { return send.call(this, command, 600); });
}

/** Returns a function that makes an address the leader of the client of the last call, and returns its finder. */
function controlLeader(t) {
  const noteSuccess = t.mock.method(LeaderFinder.prototype, 'noteSuccess', () => {});
  return (address) => {
    const [server] = new Host(parseUrl(address).hosts[0]).servers;
    return Object.assign(noteSuccess.mock.calls.at(-1).this, { leader: { server, foundAt: -Infinity } });
  };
}

test('a search starts with the address in use, and skips those that fail', patient, async (t) => {
  removeTimeouts(t);
  const responses = { single: 'STAT pid 1\r\nEND', broken: 'SERVER_ERROR no leader' };
  for (const [roles, wantAsked, want] of [
    ['broken leader joining follower', 'follower broken leader', 'leader'],
    ['leader single', 'single', 'nowhere'],
    ['single joining broken', 'broken single joining', 'retry'],
  ]) {
    const asked = [];
    const names = roles.split(' ');
    const nodes = await Promise.all(names.map((role) => fakeNode(t, () => {
      asked.push(role);
      return responses[role] ?? `STAT pid 1\r\nSTAT cluster_role ${role}\r\nEND`;
    })));
    const config = parseUrl(nodes.map(({ address }) => address).join());

    const result = await createSearch(config)(new Host(config.hosts.at(-1)).servers[0], new AbortController().signal);
    assert.equal(asked.join(' '), wantAsked);
    assert.equal(names[nodes.findIndex(({ address }) => address === result.endpoint)] ?? result, want);
  }
});

test('a name with an address of each family is a single address', patient, async (t) => {
  removeTimeouts(t);
  const node = await fakeNode(t, () => 'STAT cluster_role follower\r\nEND');
  const addresses = [{ address: '127.0.0.1' }, { address: '::1' }];
  t.mock.method(dns, 'lookup', (name, options, callback) => callback(null, addresses));
  const noteSuccess = t.mock.method(LeaderFinder.prototype, 'noteSuccess');
  const name = node.address.replace('127.0.0.1', 'dual.test');

  await new Client(`${name}?timeout=60`).enqueue('q', 'x');
  assert.equal(noteSuccess.mock.calls.length, 0);

  const config = parseUrl(`${name},${node.address}`);
  const inUse = new Server(new Host(config.hosts[0]), '127.0.0.1');
  assert.equal(await createSearch(config)(inUse, new AbortController().signal), 'nowhere');
});

test('a search resolves a host only when it reaches it', patient, async (t) => {
  removeTimeouts(t);
  const [follower, leader] = await Promise.all(['follower', 'leader'].map(async (role) => (
    await fakeNode(t, () => `STAT cluster_role ${role}\r\nEND`)).address));
  const lookup = t.mock.method(dns, 'lookup', (name, options, callback) => callback(new Error('no such name')));

  for (const [url, want, lookups] of [
    [`gone.test:1,${leader}`, leader, 0],
    [`${leader},gone.test:1,${follower}`, leader, 0],
    [`gone.test:1,${follower}`, 'retry', 1],
  ]) {
    const config = parseUrl(url);
    const result = await createSearch(config)(new Host(config.hosts.at(-1)).servers[0], new AbortController().signal);
    assert.deepEqual([result.endpoint ?? result, lookup.mock.calls.length], [want, lookups]);
  }
});

test('closing the client ends a search', patient, async (t) => {
  removeTimeouts(t);
  t.mock.method(Math, 'random', () => 0);
  let onStats;
  const probed = new Promise((resolve) => { onStats = resolve; });
  const nodes = [await fakeNode(t, onStats), await fakeNode(t, onStats)];
  const client = new Client(nodes.map(({ address }) => address).join());

  for (let i = 0; i < 100; i++) await client.enqueue('q', 'x');
  const socket = await probed;
  await Promise.all([once(socket, 'close'), client.close()]);
  assert.ok(socket.destroyed);
});

test('a search does not keep the process alive', patient, async (t) => {
  const silent = () => { running.child.stdin.end(); };
  const nodes = [await fakeNode(t, silent), await fakeNode(t, silent)];

  // Standard input keeps the program alive until its search waits for a response, which then never times out.
  const program = `const { createRequire } = require('node:module');
    const { prototype } = createRequire(require.resolve('qserver'))('./connection').Connection;
    const { send } = prototype;
    prototype.send = function (command) { return send.call(this, command, 600); };
    Math.random = () => 0;
    const client = new (require('qserver').Client)(process.argv[1]);
    for (let i = 0; i < 100; i++) client.enqueue('q', 'x');
    process.stdin.on('end', () => console.log('searching')).resume();`;
  const url = nodes.map(({ address }) => address).join();
  const running = promisify(execFile)(process.execPath, ['-e', program, url], patient);
  assert.equal((await running).stdout, 'searching\n');
});

test('a connection that is never idle moves, and keeps its commands in order', patient, async (t) => {
  removeTimeouts(t);
  const elect = controlLeader(t);
  const bodies = [];
  const [follower, leader] = [await fakeNode(t, null, bodies), await fakeNode(t, null, bodies)];
  const client = new Client(`${follower.address},${leader.address}?retry=0`);
  await client.enqueue('q', '0');

  const before = client.enqueueMany('q', ['1', '2']);
  elect(leader.address);
  await Promise.all([before, client.enqueue('q', '3'), client.enqueue('q', '4')]);

  const arrivals = bodies.map(({ body, socket }) => (leader.sockets.includes(socket) ? `leader ${body}` : body));
  assert.deepEqual(arrivals, ['0', '1', '2', 'leader 3', 'leader 4']);
});

test('a job that was reserved before a move is acked after it', patient, async (t) => {
  removeTimeouts(t);
  const elect = controlLeader(t);
  const [follower, leader] = [await fakeNode(t), await fakeNode(t)];
  const client = new Client(`${follower.address},${leader.address}?retry=0`);
  const job = await client.reserve('q', { lease: 600 });

  elect(leader.address);
  await Promise.all([once(follower.sockets[0], 'close'), client.reserve('q')]);
  assert.equal(await client.ack(job), true);
  assert.deepEqual([follower.sockets.length, leader.sockets.length], [1, 2]);
});

test('a connection that broke before its move forgets the leader', patient, async (t) => {
  removeTimeouts(t);
  const elect = controlLeader(t);
  const [follower, former] = [await fakeNode(t), await fakeNode(t)];
  const client = new Client(`${follower.address},${former.address}?retry=0`);
  await client.enqueue('q', 'x');
  const finder = elect(former.address);

  const connection = Connection.prototype.send.mock.calls.at(-1).this;
  follower.sockets[0].destroy();
  while (!connection.error) await sleep(1);

  await client.enqueue('q', 'x');
  assert.equal(finder.leader, undefined);
});

test('a new connection goes to the leader without a lookup', patient, async (t) => {
  removeTimeouts(t);
  const node = await fakeNode(t);
  const lookup = t.mock.method(dns, 'lookup', (name, options, callback) => callback(new Error('no such name')));
  const config = parseUrl(`gone.test:1,${node.address.replace('127.0.0.1', 'leader.test')}?retry=0`);
  const finder = new LeaderFinder(createSearch(config));
  const leader = { server: new Server(new Host(config.hosts[1]), '127.0.0.1'), foundAt: 0 };
  finder.leader = leader;

  const session = new Session(config, config.hosts.map((address) => new Host(address)), finder);
  await session.retrying((round) => session.send(round, { line: 'stats qserver' }));
  assert.equal(lookup.mock.calls.length, 0);
  assert.equal(finder.leader, leader);
});
