// @ts-check
'use strict';
// The process and the directory of the test server. It is not in src, where bundlers would look for the programs that it runs.
const { execFile, spawn, spawnSync } = require('node:child_process');
const { once } = require('node:events');
const { mkdtempSync, rmSync } = require('node:fs');
const { devNull, tmpdir } = require('node:os');
const { join, resolve } = require('node:path');
const { clearTimeout, setTimeout } = require('node:timers'); // taken before a test can fake them

/**
 * @import { ChildProcessByStdio } from 'node:child_process'
 * @import { Socket } from 'node:net'
 * @import { Readable, Writable } from 'node:stream'
 * @typedef {ChildProcessByStdio<Writable, null, Readable>} Child
 */

const DIRECTORY_PREFIX = 'qserver-testing-';
/** In seconds. */
const WAIT_LIMIT = 30;
/** In bytes. With the rest of its path, the socket must fit in the 103 that macOS allows. */
const MAX_PARENT = 64;
const ADVICE = "run `go install ./cmd/qserver` in a clone of qserver's repository (see its docs/install.md), "
  + 'and then put the binary on PATH, or set QSERVER_BIN to its path';

/** It reads the ID of each new server. Its input ends when the test process does, even after kill -9. */
const WATCHDOG = 'while read -r line; do pid=$line; done; [ -z "$pid" ] || kill -9 "$pid"; rm -rf "$1"';

/** Omits the variables that the server would read as flags. */
const environment = () => Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('QSERVER_')));

function findBinary() {
  const name = process.env.QSERVER_BIN || 'qserver';
  const binary = name.includes('/') ? resolve(name) : name;
  const { error, stdout } = spawnSync(binary, ['-version'], {
    env: environment(), encoding: 'utf8', timeout: WAIT_LIMIT * 1000, killSignal: 'SIGKILL',
  });
  if (error) throw new Error(`cannot run the server's binary ${name} (${error.message}): ${ADVICE}`);

  if (Number(/^qserver v?(\d+)\./.exec(stdout)?.[1]) >= 2) return binary;
  throw new Error(`${binary} is not qserver 2.0 or later (its version is '${stdout.trim().slice(0, 80)}'): ${ADVICE}`);
}

/**
 * Each start has empty data and the same addresses. The children do not keep this process alive, and have their own
 * sessions, so that a signal to its group cannot end the watchdog first.
 */
class ServerProcess {
  #binary = findBinary();
  #directory = mkdtempSync(join(Buffer.byteLength(resolve(tmpdir())) <= MAX_PARENT ? resolve(tmpdir()) : '/tmp', DIRECTORY_PREFIX));
  socket = join(this.#directory, 'socket');
  #watchdog = spawn('/bin/sh', ['-c', WATCHDOG, 'sh', this.#directory], {
    env: { PATH: '/bin:/usr/bin' }, stdio: ['pipe', 'ignore', 'ignore'], detached: true,
  });
  /** @type {Child | undefined} is set until it has exited */
  #server;
  #closed = false;
  /** The HTTP port, or 0 before the first start. */
  #port = 0;

  constructor() {
    this.#watchdog.unref();
    this.#watchdog.stdin.on('error', () => {}); // a test may have ended all child processes
  }

  /** @returns {Promise<number>} the HTTP port */
  async restart() {
    try {
      this.#port = await this.#start(this.#port);
    } catch (error) {
      if (this.#port === 0) throw error;
      this.#port = await this.#start(0); // another process can take the port between two servers
    }
    return this.#port;
  }

  /**
   * Only the URLs select the database and the server: PGHOST and the like could name real ones.
   * @param {string} databaseUrl
   * @param {string} serverUrl
   * @returns {Promise<void>}
   */
  relay(databaseUrl, serverUrl) {
    const inherited = Object.entries(environment()).filter(([name]) => !/^PG(?!PASS)/.test(name));
    const env = { ...Object.fromEntries(inherited), DATABASE_URL: databaseUrl, QSERVER_URL: serverUrl, QSERVER_CONFIG: devNull };
    return new Promise((relayed, reject) => {
      const options = { env, timeout: WAIT_LIMIT * 1000 };
      execFile(this.#binary, ['relay', '-once'], options, (error) => (error ? reject(error) : relayed()));
    });
  }

  async close() {
    this.#closed = true;
    await this.#stop();
    rmSync(this.#directory, { recursive: true, force: true });
    this.#watchdog.stdin.end();
  }

  /**
   * @param {number} port
   * @returns {Promise<number>}
   */
  async #start(port) {
    if (this.#closed) throw new Error('the test server is closed');
    // The first start is synchronous, so that it overlaps the application's imports.
    this.#server?.stdin.write('\n'); // makes it start over, which is faster than a new process
    const server = this.#server ?? this.#spawn(port);

    let log = '';
    let timer;
    try {
      return await new Promise((started, reject) => {
        timer = setTimeout(() => reject(new Error(`the test server did not start within ${WAIT_LIMIT} seconds\n${log}`)), WAIT_LIMIT * 1000);
        server.on('error', reject);
        server.on('close', (status, signal) => reject(new Error(`the test server exited with status ${status ?? signal}\n${log}`)));
        server.stderr.on('data', function read(chunk) {
          log += chunk;
          const ready = /admin port open" address=\S+:(\d+).*msg=ready/s.exec(log);
          if (!ready) return;
          server.stderr.off('data', read); // the stream keeps flowing
          started(Number(ready[1]));
        });
      });
    } catch (error) {
      await this.#stop();
      throw error;
    } finally {
      clearTimeout(timer);
      server.removeAllListeners('close').removeAllListeners('error').unref();
      /** @type {Socket} */ (server.stderr).unref();
    }
  }

  /** @param {number} port */
  #spawn(port) {
    const server = spawn(this.#binary, ['test-server', '-socket', this.socket, '-admin', `127.0.0.1:${port}`], {
      env: environment(), stdio: ['pipe', 'ignore', 'pipe'], detached: true,
    });
    server.stdin.on('error', () => {}); // its exit is reported
    if (server.pid) this.#watch(server);
    server.on('exit', () => this.#watch(undefined));
    return server;
  }

  async #stop() {
    if (!this.#server) return;
    this.#server.ref();
    this.#server.kill('SIGKILL');
    await once(this.#server, 'exit');
  }

  /** @param {Child | undefined} server */
  #watch(server) {
    this.#server = server;
    this.#watchdog.stdin.write(`${server?.pid ?? ''}\n`);
  }
}

module.exports = { DIRECTORY_PREFIX, ServerProcess, WAIT_LIMIT };
