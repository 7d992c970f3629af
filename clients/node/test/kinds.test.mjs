import assert from 'node:assert/strict';
import test from 'node:test';
import { inspect } from 'node:util';
import { RetryLater, kinds, outboxRow } from 'qserver';

const { body, router } = kinds();
const jobOf = (text, enqueuedAt = new Date(0)) => ({ body: Buffer.from(text), enqueuedAt });
const echo = router({ a: (params) => params });

test('a body starts with its kind, and always has params', () => {
  assert.equal(body('ship', { order: 7 }), '{"kind":"ship","params":{"order":7}}');
  assert.equal(body('a.B:c-d_1'), '{"kind":"a.B:c-d_1","params":null}');
  for (const kind of ['', 'a b', 'a"', 'a\n', 'é', 'x'.repeat(101), undefined, 7]) assert.throws(() => body(kind, {}), TypeError);
});

test('a router passes the params and the job to the handler of their kind', async () => {
  const work = router({ ship: async (params, job) => [params, job], remind: assert.fail });
  for (const text of [body('ship', { order: 7 }), '{"kind": "ship", "params": {"order": 7}}']) {
    assert.deepEqual(await work(jobOf(text)), [{ order: 7 }, jobOf(text)]);
  }
});

test('a job that cannot be routed fails with a plain error that does not quote its body', () => {
  const work = router({ ship: assert.fail });
  for (const [text, reason] of [
    ...['newer', 'constructor', '__proto__', 'toString'].map((kind) => [body(kind, 's3cret'), `no handler for the kind ${kind}`]),
    ['{"kind":"ship","params":s3cret}', 'invalid JSON'],
    ['{"kind":"ship","params":{"s3cret":1e400}}', 'out of range'],
    ...['s3cret', 'null', '', '{"kind":"ship"}', '{"kind":"s3cret a","params":1}', '{"params":1,"kind":"ship"}'].map((text) => [text, 'has no kind']),
  ]) {
    assert.throws(() => work(jobOf(text)), (error) => {
      assert.equal(error.constructor, Error, text);
      assert.match(error.message, new RegExp(reason));
      assert.doesNotMatch(inspect(error), /s3cret/);
      return true;
    });
  }
});

test('a router that could never run a job is refused', () => {
  for (const handlers of [{}, new (class { ship() {} })(), { ship: undefined }, { 'a b': () => {} }]) {
    assert.throws(() => router(handlers), TypeError);
  }
});

test('an integer that a number would change arrives as a bigint', () => {
  for (const [text, id] of [
    ['9007199254740991', 9007199254740991], ['9007199254740993', 9007199254740993n], ['-9007199254740993', -9007199254740993n],
    ['1152921504606846976', 2n ** 60n], // a number holds it, but prints as the next row
    ['1152921504606847000', 1152921504606847000n],
    ['1000000000000000000', 1e18], ['1e+300', 1e300], ['"9007199254740993"', '9007199254740993'], ['9'.repeat(400), 10n ** 400n - 1n],
  ]) {
    assert.deepEqual(echo(jobOf(`{"kind":"a","params":{"ids":[${text}],"n":1.5}}`)), { ids: [id], n: 1.5 });
  }
});

test('params arrive as their type says', () => {
  const order = new (class { id = 7; ship = () => {}; })();
  for (const [sent, received = sent] of [
    [2 ** 60], [2n ** 60n], [5n, 5], [Number.MAX_VALUE], [{ constructor: null }], [{ a: undefined }, {}], [order, { id: 7 }],
    [new Date(0), '1970-01-01T00:00:00.000Z'], [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
  ]) {
    assert.deepEqual(echo(jobOf(body('a', { value: sent }))), { value: received });
  }
});

test('a value that JSON would lose is refused', () => {
  const cycle = {};
  cycle.self = cycle;
  for (const value of [
    NaN, -Infinity, new Date(NaN), new Map([[1, 2]]), new Set([1]), /a/, new Error('s3cret'), Promise.resolve(), Uint8Array.of(1),
    Symbol(), [undefined], Array(1), [() => {}], { toJSON: () => NaN }, cycle,
  ]) {
    for (const params of [value, { nested: [value] }]) assert.throws(() => body('a', params), TypeError, inspect(params));
  }
});

test('a young job of an unknown kind waits longer as it ages', (t) => {
  t.mock.timers.enable({ apis: ['Date'], now: 1e9 });
  for (const [age, delay] of [[-5, 2], [0, 2], [100, 10], [3599, 30], [3600, undefined]]) {
    assert.throws(() => echo(jobOf(body('newer'), new Date(Date.now() - age * 1000))), (error) => {
      assert.deepEqual([error instanceof RetryLater, error.delay], [delay !== undefined, delay]);
      return true;
    });
  }
});

const shop = kinds({
  sync: { queue: 'users', group: (p) => p.tenant, groupLimit: 'ordered', key: (p) => p.user },
  greet: { queue: 'users', group: (p) => p.tenant, groupLimit: (p) => p.seats, key: (p) => p.user, unique: true },
});
const user9 = { tenant: 3, user: 'user9', seats: 2 };

test('a message has the options of its kind, unless the caller sets them', () => {
  const derived = { queue: 'users', body: body('sync', user9), group: '3', groupLimit: 'ordered', key: 'sync:user9' };
  assert.deepEqual(shop.message('sync', user9), derived);
  assert.deepEqual(shop.message('sync', user9, { queue: undefined, group: undefined, key: null }), derived);
  assert.equal(shop.key('sync', user9), derived.key);
  assert.partialDeepStrictEqual(shop.message('greet', user9), { groupLimit: 2, key: 'greet:user9', unique: true });

  const byHand = { queue: 'urgent', group: 'g', groupLimit: 1, key: 'k', unique: false, delay: 1 };
  assert.deepEqual(shop.message('greet', user9, byHand), { ...byHand, body: body('greet', user9) });
});

test('an empty group or key is none', () => {
  const params = { tenant: '', user: '', seats: 2 };
  assert.deepEqual(shop.message('greet', params), { queue: 'users', body: body('greet', params) });
  assert.partialDeepStrictEqual(shop.message('greet', params, { group: 'g', key: 'k' }), { groupLimit: 2, unique: true });
  assert.equal(shop.key('greet', params), '');
});

test('a job cannot lose the options of its kind', () => {
  assert.throws(() => shop.body('sync', user9), /use message/);
  assert.throws(() => shop.message('sync', { tenant: 3 }), /the key of the kind sync/);
  assert.throws(() => shop.message('sync', { user: 9 }), /the group of the kind sync/);
  assert.throws(() => shop.message('other', {}), /declares no queue/);
  assert.throws(() => shop.key('other', {}), /declares no key/);
  for (const options of [{ attempts: 1 }, { queue: 7 }, { key: 'id' }, { groupLimit: 1 }, { unique: true }, { timeout: 0 }, { maxAttempts: 0 }]) {
    assert.throws(() => kinds({ a: options }), /the kind a/);
  }
});

test('an outbox row starts its delay at once, and refuses what the relay would', (t) => {
  t.mock.timers.enable({ apis: ['Date'], now: 1e9 });
  const message = shop.message('greet', user9, { delay: 1.5, ttl: 60, priority: 0, trace: 't', batch: 'q:b' });
  const [queue, bytes, options] = outboxRow(message);
  assert.deepEqual([queue, bytes, JSON.parse(options)], ['users', Buffer.from(message.body), {
    at: 1e6 + 1.5, ttl: 60, priority: 0, trace: 't', group: '3', group_limit: 2, key: 'greet:user9', unique: true, batch: 'q:b',
  }]);

  for (const [wrong, reason] of [
    [{ dedup: 'd' }, /dedup ID/], [{ queue: 'a b' }, /queue must be/], [{ unique: false }, /cannot replace/], [{ ttl: 1e9 }, /ten years/],
  ]) {
    assert.throws(() => outboxRow({ ...message, ...wrong }), reason);
  }
});
