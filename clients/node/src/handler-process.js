// @ts-check
'use strict';
const { fork } = process.getBuiltinModule('node:child_process');
const { readFile } = process.getBuiltinModule('node:fs');
const { Limits } = require('./limits');

/**
 * @import { Outcome } from './consumer'
 * @typedef {Outcome | {crash: string} | {limits: import('./limits').KindLimits}} Report from the child
 */

const EXIT_TIMEOUT = 5;
const CANCELED = 'the worker stopped';

/**
 * Tells `node --watch` which files a child has loaded, so that editing the handler restarts the worker.
 * @param {object | null} message
 */
function relayToWatcher(message) {
  if (!process.env.WATCH_REPORT_DEPENDENCIES || !Object.keys(message ?? {})[0]?.startsWith('watch:')) return;
  process.send?.(message, undefined, undefined, () => {});
}

/** Runs a handler module's jobs, one at a time, in a reusable child process that has its own process group. */
class HandlerProcess {
  #url;
  #log;
  /** @type {import('node:child_process').ChildProcess | undefined} */
  #child;
  /** @type {((outcome: Outcome) => void) | undefined} */
  #resolve;
  /** @type {string | undefined} */
  #killedFor;
  #loading = false;
  /** @type {Limits | undefined} of the latest job */
  #limits;

  /**
   * @param {string} url
   * @param {(message: string) => void} log
   */
  constructor(url, log) {
    this.#url = url;
    this.#log = log;
  }

  /**
   * Starts the process unless it is running, and waits until it has loaded the handler.
   * @param {string} program the path of child.js
   */
  async start(program) {
    if (this.#child && this.#killedFor) await this.#outcome();
    if (this.#child) return;
    this.#killedFor = undefined;
    const child = fork(program, [this.#url], {
      detached: true, serialization: 'advanced', stdio: ['ignore', 'inherit', 'inherit', 'ipc', 'pipe'],
    });
    this.#child = child;
    const waker = setInterval(() => this.#wake(child), 1000).unref();
    /** @param {string} reason */
    const ended = (reason) => {
      clearInterval(waker);
      if (this.#child !== child) return;
      this.kill(reason); // programs that the job started
      this.#child = undefined;
      if (this.#resolve) this.#resolve({ reason: this.#killedFor ?? reason });
      else this.#log(`the handler's process ended between jobs: ${this.#killedFor}`);
    };
    child.on('error', (error) => ended(String(error)));
    child.on('exit', (code, signal) => ended(`ExitError: the handler exited with ${signal ?? `status ${code}`}`));
    child.on('message', (/** @type {{qserver?: Report} | null} */ message) => {
      relayToWatcher(message);
      const report = message?.qserver; // applications send messages too, such as "ready" for a process manager
      if (!report || this.#child !== child || this.#killedFor) return;
      if (typeof report === 'object' && 'crash' in report) this.kill(report.crash);
      else if (typeof report === 'object' && 'limits' in report) this.#limits?.set(report.limits);
      else this.#resolve?.(report);
    });
    this.#loading = true;
    const loaded = await this.#outcome();
    this.#loading = false;
    if (typeof loaded === 'object' && 'reason' in loaded && loaded.reason !== CANCELED) {
      throw new Error(`cannot load the handler ${this.#url}: ${loaded.reason}`);
    }
  }

  /** Loading can take forever, for example while the module waits for a database. */
  cancelStart() {
    if (this.#loading) this.kill(CANCELED);
  }

  /**
   * @param {import('../index').Job | 'exit'} job
   * @param {Limits} limits which the caller ends
   * @returns {Promise<Outcome>}
   */
  async run(job, limits) {
    if (!this.#child) return 'requeue';
    this.#child.send(job, () => {}); // if this fails, the exit event has the reason
    this.#limits = limits;
    limits.start((timeout) => this.kill(`TimeoutError: the job timed out after ${timeout} s`));
    return this.#outcome();
  }

  /**
   * Aborts the running job's signal.
   * @param {import('./handler').AbortCause} cause
   */
  abortJob(cause) {
    this.#child?.send(cause, () => {});
  }

  async close() {
    const limits = new Limits(EXIT_TIMEOUT);
    limits.end(await this.run('exit', limits));
  }

  /** @param {string} reason the job's failure, which is reported once the process has ended */
  kill(reason) {
    this.#killedFor ??= reason;
    if (!this.#child?.pid) return;
    try {
      process.kill(-this.#child.pid, 'SIGKILL');
    } catch {
      this.#child.kill('SIGKILL'); // the group is empty, or the system has no process groups
    }
  }

  /**
   * Continues a stopped child, which would hold its job forever. Node does not report a stop, so without /proc it assumes one.
   * @param {import('node:child_process').ChildProcess} child
   */
  #wake(child) {
    readFile(`/proc/${child.pid}/status`, 'utf8', (error, status) => {
      if (process.platform === 'win32' || !error && !/^State:\s+T/m.test(status)) return;
      child.kill('SIGCONT');
      if (!error) this.#log(`the handler's process ${child.pid} was stopped; continuing it`);
    });
  }

  /** @returns {Promise<Outcome>} */
  #outcome() {
    return new Promise((resolve) => { this.#resolve = resolve; }).finally(() => { this.#resolve = undefined; });
  }
}

exports.HandlerProcess = HandlerProcess;
