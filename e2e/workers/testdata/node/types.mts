// Compiled, never run.
import { Client, NotStoredError, PermanentError, RetryLater, Worker, kinds, outboxRow, type Job } from 'qserver';
import { Server, makeJob } from 'qserver/testing';

export async function example(client: Client): Promise<number | null | undefined> {
  await new Worker((job: Job) => job.body.toString('hex'), { queues: ['high', 'low'] }).run();
  await new Worker((job) => {
    throw job.attempt > 1 ? new PermanentError('no', { cause: job.error }) : new RetryLater(60);
  }, { queues: 'mail', info: console.info, log: console.error }).close();
  await new Worker((job) => job.lastAttempt || client.enqueue('mail', 'a', { at: job.enqueuedAt }), { queues: 'mail', shutdownTimeout: 25 }).run();
  // @ts-expect-error A number could be in seconds or milliseconds.
  await client.enqueue('mail', 'a', { at: Date.now() });
  // @ts-expect-error Bodies are not serialized.
  await client.enqueue('mail', { to: 'ann' });
  // @ts-expect-error add requires a key.
  await client.add('mail', 'a', { group: 7, groupLimit: 'ordered' });
  await Promise.all(['a'].map(client.cancel.bind(client, 'mail')));
  await client.cancel('mail', 'a', { running: true });
  const batch = await client.openBatch('reports', 'finish', { idle: 60 });
  if (!(await client.batchInfo(batch))?.canceled) await client.cancelBatch(batch);
  try {
    return (await client.enqueueMany('mail', ['a', { body: Buffer.of(1), dedup: 'b' }]))[0];
  } catch (error) {
    return error instanceof NotStoredError ? error.stored?.size : null;
  }
}

export async function tests(work: (job: Job) => Promise<void>, server = new Server({ prefix: 'shop.' })): Promise<Buffer[]> {
  await work(makeJob('mail', 'a', { attempt: await server.drain(work, ['high', 'low'], { limit: 5 }) }));
  // @ts-expect-error There is no such state.
  await server.bodies('mail', 'failed');
  return server.bodies('mail', 'dead');
}

export function typedKinds(either: 'ship' | 'clean'): Worker {
  interface Jobs { ship: { order: number }; clean: null }
  const { body, router } = kinds<Jobs>();
  body('ship', { order: 7 });
  // @ts-expect-error There is no such kind.
  body('shop', { order: 7 });
  // @ts-expect-error The order is a number.
  body('ship', { order: '7' });
  // @ts-expect-error The params fit only one of the kinds.
  body(either, { order: 7 });
  // @ts-expect-error A handler is missing.
  router({ ship() {} });
  // @ts-expect-error There is no such kind.
  router({ ship() {}, clean() {}, shop() {} });
  // @ts-expect-error The order is a number.
  router({ ship: ({ order }) => order.toUpperCase(), clean() {} });
  return new Worker(router({ ship: async ({ order }, job) => order + job.attempt, clean() {} }), { queues: 'shop' });
}

export async function kindsWithOptions(server: Server): Promise<Date | undefined> {
  type Tree = string | Tree[] | { [name: string]: Tree };
  interface Jobs { ship: { order: number; at: Date; ids: bigint[]; size: [number, string]; tree?: Tree }; clean: null }
  const { message, key, router } = kinds<Jobs>({ ship: { queue: 'shop', key: ({ order }) => order, unique: true, maxAttempts: 3 } });
  const params: Jobs['ship'] = { order: 7, at: new Date(), ids: [1n], size: [1, 'm'] };
  // @ts-expect-error There is no such param.
  kinds<Jobs>({ ship: { group: ({ tenant }) => tenant } });
  // @ts-expect-error The params are those of another kind.
  message('clean', params);

  await using client = new Client();
  const batch = await client.openBatch(message('clean', null, { queue: 'shop' }), { idle: 60 });
  await client.enqueue(message('ship', params), { batch });
  await client.enqueueMany([message('ship', params, { delay: 1 })], { batch });
  await client.cancel(outboxRow(message('ship', params))[0], key('ship', params));

  await using worker = new Worker(router({
    ship: ({ at, ids, size, tree }, job) => [at, ids, size, tree, job.kind] satisfies
      [string, (number | bigint)[], [number, string], Tree | undefined, string | undefined],
    clean() {},
  }), { queues: 'shop', timeout: 60, logger: console });
  await worker.run();
  return (await server.jobs('shop'))[0].dueAt;
}
