// A handler whose kinds have limits, behind a wrapper that copies the job.
import { setTimeout as sleep } from 'node:timers/promises';
import { kinds } from 'qserver';

const { router } = kinds({
  hang: { timeout: 0.01, maxAttempts: 1 },
  slow: { timeout: 600 },
  jam: { maxAttempts: 2 },
});

const route = router({
  hang: (params, job) => sleep(600_000, null, { signal: job.signal }),
  slow: () => sleep(50),
  jam(params, job) {
    throw new RangeError(`last: ${job.lastAttempt}`);
  },
});

export const work = (job) => route({ ...job, signal: job.signal });
