// The application that docs/application-tests.md tests.
import { readFileSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import { Client } from 'qserver';

const client = new Client();
export const work = () => {};
export const signUp = (to) => client.enqueue('mail', to);

export function placeOrder(item) {
  using db = new DatabaseSync('test.db');
  db.exec(readFileSync('outbox.sql', 'utf8'));
  db.prepare("INSERT INTO qserver_outbox (queue, body) VALUES ('ship', ?)").run(item);
}
