import assert from 'node:assert/strict';
import test from 'node:test';
import { inspect } from 'node:util';
import { kinds } from 'qserver';

const { body, router } = kinds();
const jobOf = (text) => ({ body: Buffer.from(text) });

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
