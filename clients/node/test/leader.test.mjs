// How a client finds the leader, and leaves a silent one. The servers and the name lookups are fakes.
import assert from 'node:assert/strict';
import dns from 'node:dns';
import { once } from 'node:events';
import net from 'node:net';
import { createInterface } from 'node:readline';
import test from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'qserver';
import { Connection } from '../src/connection.js';
import { LateReplies } from '../src/late-replies.js';
import { LeaderFinder } from '../src/leader.js';
import { Host, Round } from '../src/servers.js';
import { parseUrl } from '../src/url.js';

const patient = { timeout: 60_000 };
const leads = (name = 'a') => `STAT cluster_role leader\r\nSTAT cluster_leader ${name}\r\nEND`;
const follows = (name = 'a') => `STAT cluster_role follower\r\nSTAT cluster_leader ${name}\r\nEND`;
const LEADERLESS = 'STAT cluster_role follower\r\nEND';
const SILENT = '';

/** Starts a server that answers stats with node.stats. Its responses wait for node.stall. */
async function fakeNode(t, stats) {
  const node = { stats, asked: 0, bodies: [], sockets: [] };
  const respond = (line) => {
    if (line === 'stats') return ++node.asked && node.stats;
    if (line === 'stats qserver') return 'END';
    if (line === 'version') return 'VERSION 2.0.0';
    if (line.startsWith('ms ')) return undefined;
    if (line.startsWith('md ')) return 'HD';
    if (line.startsWith('mg ')) return line.includes('info') ? 'VA 13\r\n{"receipt":7}' : 'VA 0 c7\r\n';
    node.bodies.push(line);
    return 'HD c1';
  };
  node.server = net.createServer({ noDelay: true }, (socket) => {
    node.sockets.push(socket);
    createInterface({ input: socket }).on('error', () => {}).on('line', async (line) => {
      const response = respond(line);
      await node.stall;
      if (response) socket.write(`${response}\r\n`);
    });
  });
  t.after(() => node.server.close() && node.sockets.forEach((socket) => socket.destroy()));
  await once(node.server.listen(0, '127.0.0.1'), 'listening');
  return Object.assign(node, { address: `127.0.0.1:${node.server.address().port}` });
}

/** Returns a client and its nodes. Only a silent node can time out, however loaded the machine is. */
async function fakeCluster(t, ...answers) {
  const nodes = await Promise.all(answers.map((stats) => fakeNode(t, stats)));
  const { send } = Connection.prototype;
  t.mock.method(Connection.prototype, 'send', function (command, timeout) {
    const silent = nodes.some(({ address, stats }) => address === this.label && stats === SILENT);
    return send.call(this, command, silent && command.line === 'stats' ? timeout : 600);
  });
  return [new Client(`${nodes.map(({ address }) => address)}?retry=0&timeout=600`), ...nodes];
}

/** Stops the clock of the pauses, and returns a function that advances it by some milliseconds. */
function stopClock(t) {
  let now = 0;
  t.mock.method(performance, 'now', () => now);
  return (duration) => { now += duration; };
}

/** Holds back a node's responses until the returned function is called. */
function stall(node) {
  let resume;
  node.stall = new Promise((resolve) => { resume = resolve; });
  return resume;
}

async function until(t, condition) {
  while (!condition()) await sleep(5, undefined, { signal: t.signal });
}

for (const [name, answers, wantAsked, wantUsed] of [
  ['the leader behind faulty hosts', [SILENT, follows(), 'ERROR', SILENT, leads(), follows()], [2, 2, 1, 1, 1, 0], 4],
  ['the first follower if no host leads', [follows(), follows()], [2, 1], 0],
  ['a server without a cluster', ['END', leads()], [1, 0], 0],
  ['a server that refuses stats', ['SERVER_ERROR unsupported', leads()], [1, 0], 0],
]) {
  test(`a client uses ${name}`, patient, async (t) => {
    const advance = stopClock(t);
    const [client, ...nodes] = await fakeCluster(t, ...answers);
    await client.enqueue('q', '0');
    advance(1000);
    for (const body of ['1', '2']) await client.enqueue('q', body);
    assert.deepEqual(nodes.map(({ asked }) => asked), wantAsked);
    assert.deepEqual(nodes[wantUsed].bodies.slice(-2), ['1', '2']);
  });
}

test('a connection does not search in its first second', patient, async (t) => {
  const advance = stopClock(t);
  const [client, follower, leader] = await fakeCluster(t, follows(), leads());
  await client.enqueue('q', '1');
  advance(999);
  await client.enqueue('q', '2');
  assert.deepEqual([follower.bodies, leader.sockets.length], [['1', '2'], 0]);
});

test('a search waits for one lookup, and the next goes on', patient, async (t) => {
  const advance = stopClock(t);
  const [, follower, leader] = await fakeCluster(t, follows(), leads());
  const { mock } = t.mock.method(dns, 'lookup', (name, options, callback) => {
    advance(200);
    callback(new Error('timed out'));
  });
  const client = new Client(`${follower.address},b.test:1,c.test:1,${leader.address}`);
  for (const lookups of [0, 1, 2, 2]) {
    await client.enqueue('q', 'x');
    assert.equal(mock.callCount(), lookups);
    advance(60_000);
  }
  assert.deepEqual(leader.bodies, ['x']);
});

test('a name with an address of each family is a single address', patient, async (t) => {
  const [, node] = await fakeCluster(t, follows());
  const addresses = [{ address: '127.0.0.1' }, { address: '::1' }];
  t.mock.method(dns, 'lookup', (name, options, callback) => callback(null, addresses));
  await new Client(node.address.replace('127.0.0.1', 'dual.test')).enqueue('q', 'x');
  assert.equal(node.asked, 0);
});

test('a slow lookup serves the next search, and hosts behind the leader are not resolved', patient, async (t) => {
  const advance = stopClock(t);
  const [, follower, leader] = await fakeCluster(t, follows(), leads());
  const { mock } = t.mock.method(dns, 'lookup', (name, options, callback) => {
    if (name === 'gone.test') callback(new Error('no such name'));
  });
  const client = new Client(`${follower.address},${leader.address.replace('127.0.0.1', 'slow.test')},gone.test:1`);
  await client.enqueue('q', '0');
  advance(1000);
  await client.enqueue('q', '1');

  mock.calls[0].arguments[2](null, [{ address: '127.0.0.1' }]);
  advance(2000);
  await client.enqueue('q', '2');
  assert.deepEqual(leader.bodies, ['2']);
  assert.deepEqual(mock.calls.map((call) => call.arguments[0]), ['slow.test', 'gone.test', 'slow.test']);
});

test('remembered addresses serve a search and a new connection after a late or failed lookup', patient, async (t) => {
  const [, node] = await fakeCluster(t, leads());
  const { mock } = t.mock.method(dns, 'lookup', (name, options, callback) => callback(null, [{ address: '127.0.0.1' }]));
  const host = new Host({ host: 'a.test', port: 1 });
  await host.resolve(600);
  const client = new Client(`${node.address.replace('127.0.0.1', 'a.test')}?retry=0&timeout=600`);
  await client.enqueue('q', '0');

  for (const lookup of [(name, options, callback) => callback(new Error('no such name')), () => {}]) {
    mock.mockImplementation(lookup);
    node.sockets.forEach((socket) => socket.destroy());
    await client.enqueue('q', 'x');
    assert.deepEqual((await host.currentServers(host.servers[0], 0.01)).map(({ ip }) => ip), ['127.0.0.1']);
  }
});

test('a search and a question ask only current addresses, and wait for a lookup once', patient, async (t) => {
  const advance = stopClock(t);
  const [, old] = await fakeCluster(t, leads());
  const answer = (address) => (name, options, callback) => setImmediate(callback, null, [{ address }]);
  const { mock } = t.mock.method(dns, 'lookup', answer('127.0.0.1'));
  const finder = new LeaderFinder(parseUrl(old.address.replace('127.0.0.1', 'a.test')));
  const [host] = finder.hosts;
  await host.resolve(600);
  const [server] = host.servers;

  mock.mockImplementation((name, options, callback) => queueMicrotask(() => callback(null, [{ address: '127.0.0.2' }])));
  assert.equal(await finder.search({ server }, new Set([server.endpoint.replace('127.0.0.1', '127.0.0.2')])), undefined);
  mock.mockImplementation(answer('127.0.0.3'));
  assert.equal((await host.currentServers(server, 600))[0].ip, '127.0.0.3');

  mock.mockImplementation(() => {});
  await host.currentServers(server, 0.01);
  advance(600_000);
  assert.equal((await host.currentServers(server, 600))[0].ip, '127.0.0.3');
});

test('a lookup that ends after its timeout does not prolong the round', patient, async (t) => {
  const { mock } = t.mock.method(dns, 'lookup', () => {});
  const host = new Host({ host: 'slow.test', port: 1 });
  const round = new Round([host]);
  const error = await host.resolve(0.001);
  round.fail(host.forgetAddresses(), error, false);

  mock.calls[0].arguments[2](null, [{ address: '127.0.0.1' }]);
  assert.equal(round.over, true);
});

test('a dead host delays only one of many connections', patient, async (t) => {
  const advance = stopClock(t);
  const [client, , dead, leader] = await fakeCluster(t, follows(), SILENT, leads());
  const reserveFive = () => Promise.all(Array.from({ length: 5 }, () => client.reserve('q')));
  await reserveFive();
  advance(1000);
  while (leader.sockets.length < 5) await reserveFive();
  assert.equal(dead.asked, 1);
});

test('the pause between searches doubles, and starts over when the leader changes', (t) => {
  const advance = stopClock(t);
  t.mock.method(Math, 'random', () => 0.5);
  const finder = new LeaderFinder(parseUrl('unused.test:1'));
  for (const [leaderName, pauses] of [['a', [1, 2, 4, 8, 16, 32, 60, 60]], ['b', [1, 2]]]) {
    for (const pause of pauses) {
      finder.adopt({ server: finder.hosts[0].servers[0], role: 'follower', leaderName });
      finder.pause();
      advance(pause * 1000 - 1);
      assert.equal(finder.isDue({ toldAt: 0 }), false, `before the end of ${pause} s`);
      advance(1);
      assert.equal(finder.isDue({ toldAt: 0 }), true, `after ${pause} s`);
    }
  }
});

test('a connection that is never idle moves, and keeps its commands in order', patient, async (t) => {
  const advance = stopClock(t);
  const [client, follower, leader] = await fakeCluster(t, LEADERLESS, leads());
  await client.enqueue('q', '0');

  const before = client.enqueueMany('q', ['1', '2']).then(() => leader.sockets.length);
  advance(2000);
  await Promise.all([client.enqueue('q', '3'), client.enqueue('q', '4')]);
  assert.equal(await before, 0);
  assert.deepEqual([follower.bodies, leader.bodies], [['0', '1', '2'], ['3', '4']]);
});

test('a job that was reserved before a move is acked after it', patient, async (t) => {
  const advance = stopClock(t);
  const [client, follower, leader] = await fakeCluster(t, LEADERLESS, leads());
  const job = await client.reserve('q', { lease: 600 });

  advance(2000);
  await Promise.all([once(follower.sockets[0], 'close'), client.reserve('q')]);
  assert.equal(await client.ack(job), true);
  assert.equal(leader.sockets.length, 2);
});

test('a connection stays if no host accepts a new one', patient, async (t) => {
  const advance = stopClock(t);
  const [client, ...nodes] = await fakeCluster(t, LEADERLESS, leads());
  await client.enqueue('q', '1');

  for (const { server } of nodes) server.on('connection', (socket) => socket.destroy());
  advance(2000);
  await client.enqueue('q', '2');
  assert.deepEqual(nodes[0].bodies, ['1', '2']);
});

test('a late call waits for a slow leader, and leaves a former one', patient, async (t) => {
  const [client, first, second] = await fakeCluster(t, leads('a'), follows('a'));
  await Promise.all([client.enqueue('q', '1'), client.reserve('q')]);

  const resume = stall(first);
  const [waiting, late] = [client.reserve('q', { wait: 600 }), client.enqueue('q', '2')];
  await until(t, () => second.asked > 0 && second.sockets.every((socket) => socket.destroyed));
  second.stats = leads('b');
  await late;
  assert.deepEqual(second.bodies, ['2']);
  assert.ok(second.asked >= 3, `${second.asked} questions, want two while late and one to connect`);

  resume();
  await waiting;
  assert.equal(first.sockets.filter((socket) => !socket.destroyed).length, 1, 'a get within its wait is not late');
});

test('late connections share an answer, which closes only older ones to another leader', patient, async (t) => {
  const [, ...nodes] = await fakeCluster(t, SILENT, follows('b'));
  const config = parseUrl(nodes.map(({ address }) => address).join());
  const hosts = config.hosts.map((address) => new Host(address));
  const replies = new LateReplies(config, hosts);
  t.after(() => replies.connections.clear());

  const start = performance.now();
  const connections = [['a', 0], ['a', 0], ['b', 0], ['c', Infinity]].map(([leaderName, toldAt]) => (
    { server: hosts[0].servers[0], leaderName, toldAt, closed: false, close() { this.closed = true; } }));
  for (const connection of connections) void replies.watch(connection);
  await until(t, () => connections[0].closed);

  assert.deepEqual(connections.map(({ closed }) => closed), [true, true, false, false]);
  const seconds = (performance.now() - start) / 1000;
  assert.ok(nodes[1].asked <= 1 + Math.round(seconds), `${nodes[1].asked} questions in ${seconds} s`);
});
