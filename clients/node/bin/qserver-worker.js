#!/usr/bin/env node
// @ts-check
'use strict';
const { parseArgs } = require('node:util');
const { maskArguments } = require('../src/privacy');
const { Worker } = require('../src/worker');

const USAGE = `usage: qserver-worker [OPTION]... HANDLER QUEUE...

HANDLER is a module that exports work(job). Queues are in priority order, separated by spaces or commas.

  --url URL        servers and credentials (QSERVER_URL, or 127.0.0.1:11211)
  --concurrency N  jobs at a time, each in its own process (1)
  --lease S        seconds until a killed worker's job is released (30)
  --timeout S      kill and fail a job after this many seconds (never)
  --shutdown-timeout S
                   interrupt and release jobs this long after SIGTERM, as a second signal does (never)
  --backoff S      first retry delay, doubling (the queue's backoff, or 5)
  --name NAME      name on the dashboard (HOST:PID)`;

function main() {
  const text = /** @type {const} */ ({ type: 'string' });
  const { values, positionals: [handler, ...queues] } = parseArgs({
    options: {
      url: text, concurrency: text, lease: text, timeout: text, 'shutdown-timeout': text, backoff: text, name: text,
      help: { type: 'boolean', short: 'h' },
    },
    allowPositionals: true,
  });
  maskArguments();
  const { help, url, name, ...rest } = values;
  if (help) return console.log(USAGE);
  if (queues.length === 0) throw new Error('expected a handler and at least one queue');
  const { 'shutdown-timeout': shutdownTimeout, ...numbers } = Object.fromEntries(
    Object.entries(rest).map(([option, value]) => [option, Number(value || NaN)]));
  new Worker(handler, { ...numbers, shutdownTimeout, url, name, queues: queues.join().split(',') }).run().catch((error) => {
    console.error(`qserver-worker: ${error}`);
    process.exitCode = 1;
  });
}

try {
  main();
} catch (error) {
  console.error(`qserver-worker: ${/** @type {Error} */ (error).message}\n${USAGE}`);
  process.exitCode = 64;
}
