// @ts-check
'use strict';
const { setTimeout: sleep } = process.getBuiltinModule('node:timers/promises');
const protocol = require('./protocol');
const { timerDelay } = require('./seconds');
const { Session } = require('./session');

/** A waiting get is never abandoned, because it may take a lease. Short waits keep stopping quick. */
const WAIT = 1;

/**
 * The connections of one slot, or of several that share them so that many jobs share each system call. The server
 * answers a connection's commands in order, so several slots need three: no ack may stand behind a waiting get, and no
 * extension behind large bodies. A single slot uses one connection for everything.
 */
class SlotSessions {
  #greeting;
  #timeout;
  #users;
  /** @type {Set<Promise<unknown>>} one for each get that has failed, but may still deliver a job */
  #strays = new Set();

  /**
   * @param {import('./consumer').Settings} settings
   * @param {import('./leader').LeaderFinder} finder
   * @param {number} slots
   */
  constructor({ config, queues: names, name, lease, processToken }, finder, slots) {
    const queues = names.map((queue) => protocol.storedName(config.prefix, queue));
    this.#greeting = protocol.command('ms', queues[0], ['setname'], [], Buffer.from(name));
    this.#timeout = config.timeout;
    this.#users = slots;
    this.shared = slots > 1;
    this.hosts = finder.hosts;

    const newSession = () => new Session(config, finder, this.#greeting);
    /** For the gets of idle slots. */
    this.waits = newSession();
    /** For outcomes, and the gets that go with acks. */
    this.outcomes = this.shared ? newSession() : this.waits;
    /** For extensions. */
    this.leases = this.shared ? newSession() : this.waits;

    /** @type {protocol.GetOptions} */
    const options = { processToken, slots: this.shared ? slots : 0, onStray: (late) => this.#requeue(queues, late) };
    this.getNow = protocol.prepareGet(queues, 0, lease, options);
    this.getWaiting = protocol.prepareGet(queues, WAIT, lease, options);
  }

  /**
   * Moves to the leader if that is due, and opens the connections that a job will need. A server may later refuse new
   * ones, for example after a password has changed, and no job should start that cannot be extended and acked.
   * @param {import('./servers').Round} round
   */
  async prepare(round) {
    await this.waits.move(round);
    if (!this.shared) return;

    for (const session of [this.outcomes, this.leases]) {
      await session.move(round);
      if (!session.connected) await session.send(round, this.#greeting); // any harmless command would do
    }
  }

  /** Closes the connections once every slot has called it. */
  async leave() {
    if (--this.#users > 0) return;

    if (this.#strays.size > 0) await Promise.race([Promise.all(this.#strays), sleep(timerDelay(this.#timeout))]);
    for (const session of [this.waits, this.outcomes, this.leases]) session.close();
  }

  /**
   * Returns the job, if any, that a failed get still delivers. If that fails too, its lease expires.
   * @param {string[]} queues
   * @param {Promise<protocol.Response>} late
   */
  #requeue(queues, late) {
    const { outcomes } = this;
    const done = late.then(async (message) => {
      if (message.status !== 'VA') return;
      await outcomes.retrying((round) => outcomes.send(round, protocol.requeueMessage(queues, message)));
    }).catch(() => {}).finally(() => this.#strays.delete(done));
    this.#strays.add(done);
  }
}

exports.SlotSessions = SlotSessions;
