// The application that docs/application-tests.md tests.
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { Client } from 'qserver';

const client = new Client();
export const work = () => {};
export const signUp = (to) => client.enqueue('mail', to);

// Node 20 has no driver for SQLite.
export function placeOrder(item) {
  const input = `${readFileSync('outbox.sql')} INSERT INTO qserver_outbox (queue, body) VALUES ('ship', '${item}');`;
  execFileSync('python3', ['-c', 'import sqlite3, sys; sqlite3.connect("test.db").executescript(sys.stdin.read())'], { input });
}
