// The handler of the conformance suite.
const { createHash } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Client, PermanentError, RetryLater } = require('qserver');

const hashOf = (body) => createHash('sha256').update(body).digest('hex');

function start({ body, queue, id, attempt, trace, error, group, key, lastAttempt, enqueuedAt }) {
  const details = JSON.stringify({ queue, id, attempt, trace, error, group, key, last_attempt: lastAttempt, enqueued_ms: enqueuedAt.getTime() });
  fs.appendFileSync(process.env.TEST_LOG, `start ${hashOf(body)} ${details}\n`);
}

async function cancelOwnBatch({ body, batch }) {
  await new Client(body.toString('utf8', 7)).cancelBatch(batch);
  throw new Error('gave up');
}

async function awaitStop({ body, signal }) {
  if (!signal.aborted) await once(signal, 'abort');
  fs.appendFileSync(process.env.TEST_LOG, `signaled ${hashOf(body)}\n`);
  if (body.includes('raise')) throw signal.reason;
  if (body.includes('ignore')) await new Promise(() => {});
  fs.appendFileSync(process.env.TEST_LOG, `end ${hashOf(body)}\n`);
}

function finish(job) {
  const { body } = job;
  if (body.toString('utf8', 0, 5) === 'stop ') return awaitStop(job);
  if (body.toString('utf8', 0, 7) === 'cancel ') return cancelOwnBatch(job);
  const [action, rest] = [body.toString('utf8', 0, 5), body.toString('utf8', 5)];
  while (action === 'wait ' && !fs.existsSync(rest)) {
    const began = performance.now();
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
    if (performance.now() - began < 45) throw new Error('the sleep ended early');
  }
  if (action === 'fail ') throw new Error(rest);
  if (body.toString('utf8', 0, 6) === 'never ') throw new PermanentError('', { cause: new Error(body.toString('utf8', 6)) });
  if (body.toString('utf8', 0, 6) === 'later ') throw new RetryLater(Number(body.toString('utf8', 6)));
  if (body.toString('utf8', 0, 7) === 'signal ') {
    fs.appendFileSync(process.env.TEST_LOG, `${body} ${process.pid}\n`);
    process.kill(process.pid, Number(body.subarray(7)));
  }
  if (action.startsWith('exit')) process.exit(0);
  fs.appendFileSync(process.env.TEST_LOG, `end ${hashOf(body)}\n`);
}

exports.work = (job) => {
  start(job);
  return finish(job);
};

// This one waits without blocking the event loop, so that other jobs of the process can run.
exports.workAsync = async (job) => {
  start(job);
  while (job.body.toString('utf8', 0, 5) === 'wait ' && !fs.existsSync(job.body.toString('utf8', 5))) await sleep(50);
  return finish(job);
};
