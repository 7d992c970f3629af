// @ts-check
'use strict';
// The program of a HandlerProcess. Its argument is the URL of the handler module.
const { Worker: Thread } = require('node:worker_threads');
const { describe } = require('./errors');
const { abortJob, runHandler } = require('./handler');

/** @param {import('./handler-process').Report} qserver */
const send = (qserver) => process.send?.({ qserver }, undefined, undefined, () => {}); // if the worker is gone, the watchdog acts
/** @param {unknown} error */
const crash = (error) => send({ crash: describe(error) });

/** @type {AbortController | undefined} of the running job */
let controller;

/** @type {(handler: import('../index').Handler, job: import('../index').Job) => Promise<void>} */
async function run(handler, job) {
  controller = new AbortController();
  const outcome = await runHandler(handler, job, controller, (limits) => send({ limits }));
  controller = undefined;
  send(outcome);
}

new Thread(require.resolve('./watchdog'), { execArgv: [] }).unref();
for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => {}); // systemd signals every process of a service
process.on('uncaughtException', crash);

import(process.argv[2]).then((exported) => {
  const handler = [exported.work, exported.default?.work, exported.default, exported.default?.default].find((value) => typeof value === 'function');
  if (!handler) throw new TypeError('the module must export a function, as "work" or as its default');
  process.on('message', async (/** @type {import('../index').Job | import('./handler').AbortCause | 'exit'} */ message) => {
    if (message === 'exit') process.stdout.write('', () => process.stderr.write('', () => process.exit()));
    else if (typeof message === 'string') abortJob(controller, message);
    else await run(handler, message);
  });
  send('ack');
}).catch(crash);
