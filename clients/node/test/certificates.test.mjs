// One self-signed certificate serves as the private CA, and identifies both the server and the client.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import dns from 'node:dns';
import { readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import test from 'node:test';
import tls from 'node:tls';
import { Client, Worker } from 'qserver';
import { startServer, temporaryDirectory } from './server.mjs';

const [cert, key] = ['cert', 'key'].map((name) => `${temporaryDirectory()}/${name}.pem`);
const ca = cert;
execFileSync('openssl', ['req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-subj', '/CN=test',
  '-addext', 'subjectAltName=IP:127.0.0.1,DNS:queue.test', '-out', cert, '-keyout', key], { stdio: 'pipe' });
const { address } = await startServer('-tls-cert', cert, '-tls-key', key, '-tls-ca', ca);
const anonymous = `qservers://${address}?timeout=60&retry=30`;
const url = `${anonymous}&cert=${cert}&key=${key}`;

for (const [variable, value] of Object.entries({ SSL_CERT_FILE: ca, SSL_CERT_DIR: dirname(ca), NODE_EXTRA_CA_CERTS: ca })) {
  test(`a CA in ${variable} is trusted`, () => {
    const program = 'new (require("qserver").Client)(process.argv[1]).enqueue("trusted", "x").then(console.log)';
    assert.ok(Number(execFileSync(process.execPath, ['-e', program, url], { env: { ...process.env, [variable]: value } })) > 0);
  });
}

for (const [problem, rejected] of Object.entries({ 'an unknown CA': url, 'a missing client certificate': `${anonymous}&ca=${ca}` })) {
  test(`${problem} is a refusal`, { timeout: 60_000 }, async (t) => {
    await assert.rejects(new Client(rejected).enqueue('refused', 'x'), /^AuthenticationError: .*certificate/s);
    const worker = new Worker(() => {}, { url: rejected, queues: 'refused', log() {} });
    t.after(() => worker.stop());
    await assert.rejects(worker.run(), /^AuthenticationError: .*certificate/s);
  });
}

test('tls.setDefaultCACertificates applies to workers and existing clients', async (t) => {
  const client = new Client(url);
  await assert.rejects(client.enqueue('defaults', 'x'), /^AuthenticationError/);
  const original = tls.getCACertificates();
  t.after(() => tls.setDefaultCACertificates(original));
  tls.setDefaultCACertificates([readFileSync(ca, 'utf8')]);

  await t.test('worker', async () => {
    await new Client(`${url}&ca=${ca}`).enqueue('defaults', 'x');
    const worker = new Worker(() => worker.stop(), { url, queues: 'defaults' });
    await worker.run();
  });
  await t.test('client', async () => assert.ok(await client.enqueue('defaults', 'x')));
});

test('TLS verifies the name, and an address without a server does not hide the result', async (t) => {
  t.mock.method(dns, 'lookup', (name, options, callback) => setImmediate(callback, null, [{ address: '127.0.0.1', family: 4 }, { address: '::1', family: 6 }]));
  const enqueue = (name) => new Client(`${url.replace('127.0.0.1', name)}&ca=${ca}`).enqueue('named', 'x');
  assert.ok(await enqueue('queue.test'));
  assert.ok(await enqueue('queue.test.'));
  await assert.rejects(enqueue('other.test'), /^AuthenticationError: .*altnames/);
});
