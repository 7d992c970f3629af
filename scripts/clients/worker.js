// @ts-check
'use strict';
// A worker in Node: node worker.js QUEUE HANDLER.js
//
// HANDLER.js exports work(job), which gets the job as a string, and throws or rejects if it failed. docs/workers.md has the
// environment variables. This script uses clients/node, or outside the checkout the installed package qserver.
const fs = require('node:fs');
const path = require('node:path');

const checkout = path.join(__dirname, '../../clients/node/src/worker.js');
/** @type {typeof import('../../clients/node')} */
const { Worker } = require(fs.existsSync(checkout) ? checkout : 'qserver');

if (process.argv.length !== 4) {
  console.error('usage: node worker.js QUEUE HANDLER.js');
  process.exit(64);
}
const [queue, handler] = process.argv.slice(2);
const { QSERVER_URL, SERVER, SERVER_USER, SERVER_PASSWORD = '', SERVER_CA, LEASE, BACKOFF } = process.env;
const { work } = require(path.resolve(handler));

/** Returns SERVER or QSERVER_URL, with the login and CA of the other variables unless it has its own. */
function url() {
  let server = SERVER || QSERVER_URL || '127.0.0.1:11211';
  if (SERVER ? !SERVER.includes('://') : server.startsWith('/')) {
    server = /:\d+$/.test(server) ? server.replace(/^([^[,]*:[^,]*):/, '[$1]:') : encodeURIComponent(path.resolve(server));
  }
  const login = `${encodeURIComponent(SERVER_USER ?? '')}:${encodeURIComponent(SERVER_PASSWORD)}@`;
  if (SERVER_USER && !/^[^?]*@/.test(server)) server = server.replace(/^(\w+:\/\/)?/, (scheme) => scheme + login);
  if (SERVER_CA && !/[?&]ca=/.test(server)) server += `${server.includes('?') ? '&' : '?'}ca=${encodeURIComponent(SERVER_CA)}`;
  return server;
}

// The npm package memcached enqueues objects as JSON, with flag 2, and buffers with flag 4.
new Worker(({ body, flags }) => work(flags & 2 ? JSON.parse(String(body)) : flags & 4 ? body : String(body)), {
  url: url(),
  queues: queue.split('/or='),
  lease: LEASE && LEASE !== '0' ? Number(LEASE) : undefined,
  backoff: BACKOFF ? Number(BACKOFF) : undefined,
}).run().then(() => process.exit(), (error) => {
  console.error(String(error));
  process.exit(1);
});
