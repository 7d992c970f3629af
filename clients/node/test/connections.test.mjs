// How a client chooses and limits its connections. Names are resolved in this process.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import dns from 'node:dns';
import { once } from 'node:events';
import net from 'node:net';
import { createInterface } from 'node:readline';
import test from 'node:test';
import { Client, RefusedError } from 'qserver';
import { resolveToLoopbacks, startServer } from './server.mjs';

const { address } = await startServer();
const patient = { timeout: 60_000 };

/** Starts a server that completes handshakes, and passes each meta command to respond. It demands login, if given. */
async function fakeServer(t, respond, { version = 'VERSION 2.0.0', login } = {}) {
  const sockets = [];
  const server = net.createServer((socket) => {
    sockets.push(socket);
    let admitted = !login;
    const answer = (line) => {
      if (line.startsWith('set login ')) return undefined;
      admitted ||= line === login;
      if (!admitted) return 'CLIENT_ERROR unauthenticated';
      if (line === login) return 'STORED';
      if (line === 'version') return version;
      return line.startsWith('stats') ? 'END' : /^m. /.test(line) && respond(line);
    };
    createInterface({ input: socket }).on('error', () => {}).on('line', async (line) => {
      const response = await answer(line);
      if (response) socket.write(`${response}\r\n`);
    });
  });
  const hangUp = () => sockets.forEach((socket) => socket.destroy());
  t.after(() => server.close() && hangUp());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return { address: `127.0.0.1:${server.address().port}`, server, sockets, hangUp };
}

for (const [user, login] of [['', undefined], ['ann:s3cret@', 'ann s3cret']]) {
  test(`only a server older than 2.0 is refused, ${login ? 'with' : 'without'} a login`, patient, async (t) => {
    let enqueues = 0;
    const enqueue = async (version) => {
      const server = await fakeServer(t, () => ++enqueues && 'HD c7', { version, login });
      return new Client(`${user}${server.address}?timeout=60`).enqueue('q', 'x');
    };

    for (const [version, release] of [['VERSION 1.9.0+0123456789ab', '1.9'], ['VERSION 1.0.3', '1.0']]) {
      await assert.rejects(enqueue(version), new RegExp(`^RefusedError: 127.0.0.1:\\d+: the server runs qserver ${release}, `
        + 'but this package needs 2.0 or later: upgrade the server first, as docs/upgrading.md describes$'));
    }
    assert.equal(enqueues, 0);

    for (const version of ['VERSION 2.0.0', 'VERSION 10.1.0', 'VERSION devel', 'ERROR', 'SERVER_ERROR busy', 'a proxy']) {
      assert.equal(await enqueue(version), 7, version);
    }
  });
}

for (const refusal of ['END\r\nVERSION 1.8.0', 'ERROR', 'CLIENT_ERROR unauthenticated']) {
  test(`a refused connection leaves the outcome of an earlier send unknown: ${JSON.stringify(refusal)}`, patient, async (t) => {
    const enqueue = async (method, body, failure) => {
      let connections = 0;
      const server = net.createServer((socket) => {
        const replies = connections++ ? refusal.split('\r\n') : ['END', 'VERSION 2.0.0', failure];
        socket.on('error', () => {}).on('data', () => (replies[0] ? socket.write(`${replies.shift()}\r\n`) : socket.destroy()));
      });
      await once(server.listen(0, '127.0.0.1'), 'listening');
      const client = new Client(`127.0.0.1:${server.address().port}?timeout=60&retry=60`);
      t.after(() => client.close().then(() => server.close()));
      return client[method]('q', body);
    };

    for (const [method, body] of [['enqueue', 'x'], ['enqueueMany', ['x']]]) {
      await assert.rejects(enqueue(method, body), /^UnavailableError: outcome unknown: .*(runs qserver 1.8|not qserver|password)/);
      await assert.rejects(enqueue(method, body, 'SERVER_ERROR read-only'), RefusedError);
    }
    await assert.rejects(enqueue('enqueueMany', ['x', 'y'], 'SERVER_ERROR no leader'), /^UnavailableError: outcome unknown/);
  });
}

for (const [refusal, text] of [['END\r\nVERSION 1.8.0', 'runs qserver 1.8'], ['ERROR', 'not qserver']]) {
  test(`a wrong server is a failed host: ${text}`, patient, async (t) => {
    let visits = 0;
    const server = net.createServer((socket) => {
      visits++;
      const replies = refusal.split('\r\n');
      socket.on('error', () => {}).on('data', () => socket.write(`${replies.shift()}\r\n`));
    });
    t.after(() => server.close());
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const wrong = `127.0.0.1:${server.address().port}`;

    // As in a restart, the good host hangs up, and is down until the call has tried the other.
    let downUntil = 0;
    const good = await fakeServer(t, () => 'HD c7');
    good.server.on('connection', (socket) => visits < downUntil && socket.destroy());
    for (const hosts of [[good.address, wrong], [wrong, good.address]]) {
      const client = new Client(`${hosts}?timeout=60&retry=60`);
      assert.equal(await client.enqueue('q', 'x'), 7);
      downUntil = visits + 2;
      good.hangUp();
      assert.equal(await client.enqueue('q', 'x'), 7);
    }

    downUntil = Infinity;
    for (const hosts of [[wrong], [wrong, wrong], [wrong, good.address], [good.address, wrong]]) {
      const kind = hosts.includes(good.address) ? 'UnavailableError: nothing was sent' : 'RefusedError';
      await assert.rejects(new Client(`${hosts}?timeout=60&retry=0`).enqueue('q', 'x'), new RegExp(`^${kind}: .*${wrong}: [^;]*${text}`));
    }
  });
}

test('a refused resend leaves the outcome of an earlier send unknown', patient, async (t) => {
  const call = async (method, body, ...replies) => {
    const server = net.createServer((socket) => {
      const script = ['END', 'VERSION 2.0.0', replies.shift()];
      socket.on('error', () => {}).on('data', () => {
        const reply = script.shift();
        if (reply) socket.write(`${reply}\r\n`);
        if (script.length === 0) socket.end();
      });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const client = new Client(`127.0.0.1:${server.address().port}?timeout=60&retry=60`);
    t.after(() => client.close().then(() => server.close()));
    return client[method]('q', body);
  };

  const unknown = /^UnavailableError: outcome unknown: a reply was lost.* queue q is full/;
  for (const method of ['enqueue', 'openBatch']) {
    await assert.rejects(call(method, 'x', null, 'NS'), unknown);
    await assert.rejects(call(method, 'x', 'SERVER_ERROR read-only', 'NS'), /^NotStoredError/);
    await assert.rejects(call(method, 'x', 'SERVER_ERROR no leader', 'NS'), /^NotStoredError/);
  }
  await assert.rejects(call('enqueueMany', ['x', 'y'], 'SERVER_ERROR no leader', 'NS\r\nNS'), unknown); // the server may have run y
  await assert.rejects(call('enqueue', 'x', null, 'CLIENT_ERROR no such batch'), /^NoBatchError/);
  await assert.rejects(call('enqueueMany', ['x', 'y'], 'NS', 'NS'), unknown);
  await assert.rejects(call('enqueueMany', ['x', 'y'], 'NS', 'HD c7'), /^NotStoredError/);
});

test('a script exits after it has enqueued to the second address of a name', () => {
  const program = `require('node:dns').lookup = ${resolveToLoopbacks};
    new (require('qserver').Client)(process.argv[1]).enqueue('script', 'x').then(console.log)`;
  const url = `${address.replace('127.0.0.1', 'localhost')}?retry=0&timeout=60`;
  assert.ok(Number(execFileSync(process.execPath, ['-e', program, url], patient)) > 0);
});

test('a stuck lookup does not hide the next host', patient, async (t) => {
  const second = await fakeServer(t, () => 'HD c7');
  const reached = once(second.server, 'connection'); // if load makes that server slow, the lookup gets its full timeout
  t.mock.method(dns, 'lookup', (name, options, callback) => reached.then(() => callback(new Error('no such name'))));
  assert.equal(await new Client(`stuck.test:1,${second.address}?retry=0&timeout=600`).enqueue('q', 'x'), 7);
});

test('a blocked event loop does not make a server slow', async (t) => {
  const [first, second] = [await fakeServer(t, () => 'HD c1'), await fakeServer(t, () => 'HD c2')];
  const id = new Client(`${first.address},${second.address}?timeout=60`).enqueue('q', 'x');
  first.server.once('connection', () => setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300)));
  assert.equal(await id, 1);
});

test('a connection that was closed unnoticed costs no try', async (t) => {
  const server = await fakeServer(t, () => 'HD c1');
  const client = new Client(`${server.address}?retry=0&timeout=60`);
  for (const method of ['enqueue', 'enqueue', 'cancel']) {
    assert.ok(await client[method]('q', 'x'));
    server.hangUp();
  }
});

test('a cancellation passes a slave', async (t) => {
  const [slave, master] = [await fakeServer(t, () => 'SERVER_ERROR read-only: this is a slave'), await fakeServer(t, () => 'HD')];
  assert.ok(await new Client(`${slave.address},${master.address}?retry=0&timeout=60`).cancel('q', 'k'));
});

test('idle connections leave a server that has failed on another one', patient, async (t) => {
  let failures = -1;
  const first = await fakeServer(t, (line) => (failures < 0 ? 'EN' : !line.includes('info') && ++failures && 'SERVER_ERROR no leader'));
  const second = await fakeServer(t, () => (failures < 0 ? 'SERVER_ERROR no leader' : 'EN'));
  const client = new Client(`${first.address},${second.address}?timeout=60`);
  await Promise.all([client.reserve('q'), client.counts('q')]);
  failures = 0;
  await client.counts('q');
  await client.reserve('q');
  assert.equal(failures, 1);
});

test('waiting gets share 63 connections, and leave one for other calls', patient, async (t) => {
  const { promise: released, resolve: release } = Promise.withResolvers();
  const server = await fakeServer(t, (line) => (line.startsWith('ms ') ? 'HD c1' : released));
  const client = new Client(`${server.address}?timeout=60`);
  const gets = Promise.all(Array.from({ length: 100 }, () => client.reserve('q')));
  await Promise.all(Array.from({ length: 100 }, () => client.enqueue('q', 'x')));
  release('EN');
  assert.deepEqual(await gets, Array(100).fill(null));
  assert.equal(server.sockets.length, 64);
});

test('the wait for a connection is bounded', patient, async (t) => {
  const { promise: released, resolve: release } = Promise.withResolvers();
  let arrived;
  const server = await fakeServer(t, (line) => {
    if (!line.includes('info')) arrived();
    return released;
  });
  const client = new Client(`${server.address}?timeout=2&retry=0`);

  // Connect one at a time: on a loaded machine, 63 handshakes together can exceed the timeout.
  const gets = [];
  while (gets.length < 63) {
    gets.push(client.reserve('q', { wait: 60 }));
    await new Promise((resolve) => { arrived = resolve; });
  }

  await assert.rejects(client.reserve('q'), /UnavailableError: nothing was sent: 63 other calls/).finally(() => release('EN'));
  await Promise.all(gets);
});
