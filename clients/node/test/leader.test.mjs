// When a client searches for the leader, and when its connections move. The clock and the timers are simulated.
import assert from 'node:assert/strict';
import test from 'node:test';
import { LeaderFinder } from '../src/leader.js';
import { Host } from '../src/servers.js';

const [follower, leader] = [1, 2].map((port) => new Host({ host: '127.0.0.1', port }).servers[0]);

/** Replaces the clock and setTimeout, and returns a function that advances them by some milliseconds. */
function simulateTime(t) {
  let now = 0;
  const timers = new Set();
  t.mock.method(performance, 'now', () => now);
  t.mock.method(globalThis, 'clearTimeout', (timer) => timers.delete(timer));
  t.mock.method(globalThis, 'setTimeout', (callback, delay) => {
    const timer = { callback, due: now + delay, unref: () => timer };
    timers.add(timer);
    return timer;
  });

  return async (duration) => {
    now += duration;
    for (const timer of timers) {
      if (timer.due > now) continue;
      timers.delete(timer);
      timer.callback();
    }
    await new Promise(setImmediate);
  };
}

function succeed(finder, count = 100) {
  for (let i = 0; i < count; i++) finder.noteSuccess(follower);
}

test('a search without a result is repeated after a growing pause and 100 further calls', async (t) => {
  const advance = simulateTime(t);
  let searches = 0;
  const finder = new LeaderFinder(async () => ++searches && 'retry');
  const searchesWithin = async (duration) => {
    searches = 0;
    await advance(duration);
    return searches;
  };

  succeed(finder);
  assert.equal(await searchesWithin(2000), 1);
  for (const pause of [1, 2, 4, 8, 16, 32, 60, 60]) {
    succeed(finder);
    assert.equal(await searchesWithin(pause * 1000 - 1), 0, `before the end of ${pause} s`);
    assert.equal(await searchesWithin(1), 1, `after ${pause} s`);
  }

  succeed(finder, 99);
  finder.reset();
  succeed(finder, 99);
  assert.equal(await searchesWithin(2000), 0, 'after a failure and 99 calls');
  succeed(finder, 1);
  assert.equal(await searchesWithin(2000), 1, 'after a failure and 100 calls');
});

test('a failure forgets the leader, and the result of a running search', async (t) => {
  const advance = simulateTime(t);
  let answer;
  const finder = new LeaderFinder(() => new Promise((resolve) => { answer = resolve; }));
  const search = async (meanwhile) => {
    succeed(finder);
    await advance(2000);
    meanwhile?.();
    answer(leader);
    await advance(0);
  };

  await search(() => finder.reset());
  assert.equal(finder.leader, undefined);

  await search();
  assert.equal(finder.leader.server, leader);
  finder.reset();
  assert.equal(finder.leader, undefined);
});

test('older connections to other servers move within a second, but not together', async (t) => {
  const advance = simulateTime(t);
  const finder = new LeaderFinder(async () => leader);
  const older = Array.from({ length: 100 }, () => finder.planMove(follower));
  const atLeader = finder.planMove(leader);
  const countDue = () => older.filter((isDue) => isDue()).length;

  succeed(finder);
  await advance(2000);
  const newer = finder.planMove(follower);
  await advance(500);
  assert.ok(countDue() > 0 && countDue() < 100, `${countDue()} of 100 are due after half a second`);

  await advance(500);
  assert.equal(countDue(), 100);
  assert.equal(atLeader(), false);
  assert.equal(newer(), false);
});
