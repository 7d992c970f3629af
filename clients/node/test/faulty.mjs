// A handler whose jobs end its process in various ways.
import { execFileSync } from 'node:child_process';

class MailError extends Error {}

const jobs = {
  callback: () => new Promise(() => setImmediate(() => { throw new MailError('in a callback'); })),
  killed: () => process.kill(process.pid, 'SIGKILL'),
  stopped: () => process.kill(process.pid, 'SIGSTOP'),
  program: () => execFileSync('sleep', ['600']),
  message: () => { process.send('ack'); throw new MailError('after a message'); },
};

export default (job) => jobs[job.body]();
