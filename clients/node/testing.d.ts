import type { Body, Handler, Job } from './index';

/** A job as the server holds it. */
export interface StoredJob extends Pick<Job, 'body' | 'kind' | 'group' | 'key'> {
  /** When a delayed job becomes ready. */
  readonly dueAt?: Date;
}

/**
 * A private server for an application's tests. It is the real one, so keys, groups and batches work as in production.
 * It runs QSERVER_BIN, or else qserver from PATH, until close is called or this process ends.
 */
export class Server {
  /**
   * Sets QSERVER_URL at once, so create it before the application creates its clients. Calls wait for the start.
   * While it is open, no client can connect to the server that the environment had selected before.
   * prefix becomes the URL's option. The methods take queue names without it.
   */
  constructor(options?: { prefix?: string });
  readonly url: string;
  /** Returns the bodies of a queue's jobs, oldest first, and leaves the jobs there. The default, waiting, is ready or delayed. */
  bodies(queue: string, state?: 'waiting' | 'ready' | 'delayed' | 'dead'): Promise<Buffer[]>;
  /** Like bodies, but also returns each job's kind, group, key and due time. */
  jobs(queue: string, state?: 'waiting' | 'ready' | 'delayed' | 'dead'): Promise<StoredJob[]>;
  /**
   * Calls the handler for one job at a time until none is ready, and returns the number of calls.
   * A job that fails, or throws RetryLater, stays delayed until makeDue. PermanentError makes a dead letter.
   * It rejects with any error of the handler but RetryLater, for an unknown kind, and if there are more than limit jobs (default: 1000).
   */
  drain(handler: Handler, queues: string | readonly string[], options?: { limit?: number }): Promise<number>;
  /** Makes a queue's delayed jobs ready, including retries, and returns their number. */
  makeDue(queue: string): Promise<number>;
  /**
   * Moves the committed rows of a test database's outbox to this server.
   * It rejects if a row cannot be enqueued. It never reads DATABASE_URL, which may name a real database.
   */
  relay(databaseUrl: string): Promise<void>;
  /** Forgets all jobs, dedup IDs, keys, batches and settings. The addresses stay, so clients reconnect. */
  reset(): Promise<void>;
  /** Stops the server and deletes its data. QSERVER_URL stays, so that no later client reaches another server. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

/** Returns a job with which to call a handler. It needs no server. */
export function makeJob(queue: string, body: Body, fields?: Partial<Omit<Job, 'queue' | 'body'>>): Job;
