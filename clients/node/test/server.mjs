import { spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/** Returns a directory that is removed when the test file ends. */
export function temporaryDirectory() {
  const directory = mkdtempSync(join(tmpdir(), 'qserver-test-'));
  process.on('exit', () => rmSync(directory, { recursive: true, maxRetries: 5 }));
  return directory;
}

/**
 * Starts a server that runs until the test file ends.
 * @param {string[]} flags
 * @returns {Promise<{address: string, http: string}>}
 */
export function startServer(...flags) {
  const program = process.env.QSERVER_BIN || 'qserver';
  const args = ['-data', temporaryDirectory(), '-listen', '127.0.0.1:0', '-admin', '127.0.0.1:0', ...flags];
  const server = spawn(program, args, { env: { PATH: process.env.PATH }, stdio: ['ignore', 'ignore', 'pipe'] });
  process.prependListener('exit', () => server.kill('SIGKILL'));
  return new Promise((resolve, reject) => {
    let log = '';
    const timer = setTimeout(() => server.kill('SIGKILL'), 60_000).unref();
    server.on('error', (cause) => reject(new Error(`cannot run ${program}; set QSERVER_BIN to the server's binary`, { cause })));
    server.on('close', () => reject(new Error(`the server did not start:\n${log}`)));
    server.stderr.on('data', (chunk) => {
      log += chunk;
      if (!log.includes('msg=ready')) return;
      const [address, http] = ['memcached', 'admin'].map((port) => log.match(`${port} port open" address=(\\S+)`)[1]);
      clearTimeout(timer);
      server.unref();
      server.stderr.unref();
      resolve({ address, http });
    });
  });
}

/** Replaces dns.lookup. The test servers listen only on the second address. */
export function resolveToLoopbacks(name, { all }, callback) {
  if (all) setImmediate(callback, null, [{ address: '::1', family: 6 }, { address: '127.0.0.1', family: 4 }]);
  else setImmediate(callback, null, '::1', 6);
}
