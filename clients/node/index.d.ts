/// <reference types="node" />
// All durations are in seconds.

/** A string is stored as UTF-8. */
export type Body = string | Uint8Array;

export interface EnqueueOptions {
  delay?: number;
  /** The due time by this process's clock, instead of delay. A time in the past means now. */
  at?: Date;
  /** 0 is delivered first. Default: 1024. */
  priority?: number;
  ttl?: number;
  /** Discards the message if this ID repeats within the queue's dedup window. */
  dedup?: string;
  trace?: string;
  /** Shares the workers fairly with the queue's other groups. */
  group?: string | number;
  /** The group's jobs that may run at once. Default: the queue's setting. */
  groupLimit?: number | 'ordered' | 'none';
  /** Identifies the job. An enqueue replaces the waiting message that has this key. */
  key?: string | number;
  /** The batch to join, from openBatch or job.batch. It applies to the whole call. A member with a key needs add. */
  batch?: string;
}

export interface Message extends EnqueueOptions {
  body: Body;
}

/** A message that names its queue, as those of a kind do. */
export interface QueueMessage extends Message {
  queue: string;
  /** Enqueues it as add does: only if no unfinished message has its key. */
  unique?: boolean;
}

export type MessageOptions = Partial<Omit<QueueMessage, 'body'>>;

/** The priority and trace are the callback's. */
export interface BatchOptions extends Pick<EnqueueOptions, 'priority' | 'trace'> {
  /** Up to 128 bytes without spaces, colons, slashes or commas. Default: random. */
  name?: string;
  /** The server aborts the open batch if no job joins for this long. Default: 3600. */
  idle?: number;
}

export interface BatchStatus {
  /** The reference, QUEUE:NAME. */
  batch: string;
  /** Never reused, unlike the name. */
  id: number;
  state: 'open' | 'closed' | 'aborted';
  /** The sum of the next four. */
  total: number;
  pending: number;
  done: number;
  dead: number;
  /** Expired, purged, deleted, replaced or canceled. */
  removed: number;
  /** Whether the batch is closed, and every member was acked. */
  succeeded: boolean;
  /** Tells cancelBatch from a mere abort. */
  canceled?: boolean;
  /** Unix time in milliseconds. */
  openedMs: number;
}

/** One delivery of a message. */
export interface Reservation {
  readonly queue: string;
  readonly receipt: string;
}

/** console.log and JSON.stringify show only the size of the body and error. */
export interface Job extends Reservation {
  readonly body: Buffer;
  readonly id: number;
  /** Set if the body names a kind. */
  readonly kind?: string;
  /** Starts at 1. */
  readonly attempt: number;
  /** A failure makes the job a dead letter. It follows the queue's max_deliveries and, within a router, the kind's maxAttempts. */
  readonly lastAttempt: boolean;
  /** By the server's clock. */
  readonly enqueuedAt: Date;
  readonly trace: string | null;
  /** Why the previous attempt failed. */
  readonly error: string | null;
  /** The memcached client flags; 0 unless another library enqueued the message. */
  readonly flags: number;
  readonly group?: string;
  readonly key?: string;
  /** The reference of the batch of which the job is a member. */
  readonly batch?: string;
  /** The final counts, if the job is a batch's callback. */
  readonly batchResult?: BatchStatus;
  /**
   * Aborted once the worker learns that the job was canceled or has lost its lease. The job is then neither acked nor
   * failed. It is also aborted at a function's timeout, and at the shutdownTimeout, after which a handler that has
   * read it has its job released.
   * Every job of a Worker has a signal, but those from reserve and copies such as { ...job } do not.
   */
  signal?: AbortSignal;
}

/** Where a failed message goes: behind the other messages of its priority, or to its old position. */
export type Position = 'back' | 'keep';

export interface Counts {
  ready: number;
  reserved: number;
  delayed: number;
  dead: number;
}

/** Connects on first use and pipelines concurrent calls. Methods that take a reservation return false if it has ended. */
export class Client {
  /** The default is QSERVER_URL, or else 127.0.0.1:11211. */
  constructor(url?: string);
  /** The options override the message's. Returns null also for a unique message whose key is in use. */
  enqueue(message: QueueMessage, options?: EnqueueOptions): Promise<number | null>;
  /** Returns the message ID, or null if the message was already stored. */
  enqueue(queue: string, body: Body, options?: EnqueueOptions): Promise<number | null>;
  /** Enqueues each message in its own queue. */
  enqueueMany(messages: Iterable<QueueMessage>, options?: Omit<EnqueueOptions, 'dedup' | 'key'>): Promise<(number | null)[]>;
  /** A message's options override the shared ones. After a failure, see {@link QserverError.stored}. */
  enqueueMany(queue: string, messages: Iterable<Body | Message>, options?: Omit<EnqueueOptions, 'dedup'>): Promise<(number | null)[]>;
  /** Enqueues a message unless an unfinished one has its key, and returns whether it is stored. */
  add(queue: string, body: Body, options: EnqueueOptions & { key: string | number }): Promise<boolean>;
  /** Like enqueueMany, but returns what add would for each message. */
  addMany(queue: string, messages: Iterable<Message & { key: string | number }>, options?: Omit<EnqueueOptions, 'dedup' | 'key'>): Promise<boolean[]>;
  /**
   * Deletes the waiting message that has this key, and returns whether there was one. It is never repeated.
   * With running, it also deletes a running job, without waiting for its handler. See {@link Job.signal}.
   */
  cancel(queue: string, key: string | number, options?: { running?: boolean }): Promise<boolean>;
  // This overload comes last, so that a bound cancel fits as a callback of map.
  cancel(queue: string, key: string | number): Promise<boolean>;
  /** Opens a batch whose callback is this message. Of a message's options, it may have only priority and trace. */
  openBatch(callback: QueueMessage, options?: BatchOptions): Promise<string>;
  /** Opens a batch whose callback has this queue and body (up to 64 KiB), and returns its reference, QUEUE:NAME. */
  openBatch(queue: string, body: Body, options?: BatchOptions): Promise<string>;
  /**
   * Says that all members have been added. It first waits for this client's unfinished enqueues to the batch.
   * If one of them fails, it rejects with that cause, and leaves the batch open.
   */
  closeBatch(batch: string): Promise<void>;
  /** Says that the producer has failed, after waiting like closeBatch. The members and then the callback still run. */
  abortBatch(batch: string): Promise<void>;
  /**
   * Aborts the batch, and removes its members, even running ones. The callback still runs.
   * It does not wait for unfinished enqueues, which then reject with BatchAbortedError or NoBatchError.
   * A PermissionError names the members' queues that the user may not clear. The others are cleared.
   */
  cancelBatch(batch: string): Promise<void>;
  /** Returns null if the batch has finished, or was never opened. */
  batchInfo(batch: string): Promise<BatchStatus | null>;
  /** Reserves from the first queue that has a message. Defaults: no wait, and a lease of 30. */
  reserve(queues: string | readonly string[], options?: { wait?: number; lease?: number }): Promise<Job | null>;
  ack(job: Reservation): Promise<boolean>;
  /** Removes a message whose failure the application has dealt with, and records that failure. */
  ackFailed(job: Reservation, reason: unknown): Promise<boolean>;
  /** Counts a failed attempt. The default backoff is the queue's, or else 5, doubling. The default position is 'back'. */
  fail(job: Reservation, reason: unknown, options?: { backoff?: number; position?: Position }): Promise<boolean>;
  /** Makes the message a dead letter. */
  bury(job: Reservation, reason: unknown): Promise<boolean>;
  /** Releases the message without counting an attempt. With a delay it goes to the back of its queue; without, it keeps its position. */
  requeue(job: Reservation, options?: { delay?: number }): Promise<boolean>;
  /** Starts a new lease. */
  extend(job: Reservation, lease: number): Promise<boolean>;
  counts(queue: string): Promise<Counts>;
  /** Deletes all messages but dead letters, and returns their number. */
  purge(queue: string): Promise<number>;
  /** Waits for pending calls and disconnects. Idle connections do not keep the process alive. */
  close(): Promise<void>;
}
/** `await using` calls close. */
export interface Client extends AsyncDisposable {}

/** Fails the job by throwing or rejecting. See also {@link PermanentError} and {@link RetryLater}. */
export type Handler = (job: Job) => unknown;

type GroupLimit = NonNullable<EnqueueOptions['groupLimit']>;

export interface KindOptions<Params> {
  queue?: string;
  /** An empty string means no group, and so no groupLimit. */
  group?: (params: Params) => string | number | bigint;
  groupLimit?: GroupLimit | ((params: Params) => GroupLimit);
  /** The job's key is KIND:KEY, so that kinds can share a queue. An empty string means no key. */
  key?: (params: Params) => string | number | bigint;
  /** A job whose key is in use is discarded, instead of replacing the waiting one. */
  unique?: boolean;
  /** Replaces the worker's timeout. */
  timeout?: number;
  /** If this attempt or a later one fails, the job becomes a dead letter. The queue's max_deliveries applies too. */
  maxAttempts?: number;
}

/**
 * Params as a handler gets them. A value with toJSON, such as a Date, arrives as that method's result, and an object loses
 * its methods. An integer arrives as a bigint if a number would change it.
 */
export type Received<T> = unknown extends T ? T
  : T extends string | number | boolean | null | undefined ? T
  : T extends { toJSON(...args: any[]): infer Result } ? Result
  : T extends bigint ? number | bigint
  : T extends Function ? undefined
  : T extends readonly (infer Item)[] ? (Item[] extends T ? Received<Item>[] : { [Index in keyof T]: Received<T[Index]> })
  : { [Name in keyof T]: Received<T[Name]> };

type KindAndParams<Jobs, Rest extends unknown[] = []> = {
  [Kind in keyof Jobs & string]: [kind: Kind, params: Jobs[Kind], ...rest: Rest];
}[keyof Jobs & string];

/**
 * A kind is 1 to 100 ASCII letters, digits and _.:-
 * message and body throw a TypeError for a value that JSON would lose, such as NaN, a Map, or undefined in an array.
 */
export interface Kinds<Jobs> {
  /** Returns a job with its kind's queue, group and key. The options override those, and a key in them gets no prefix. */
  message(...job: KindAndParams<Jobs, [options?: MessageOptions]>): QueueMessage;
  /** Returns the key that the kind derives, for cancel. It is empty if these params have none. */
  key(...job: KindAndParams<Jobs>): string;
  /** Returns only the body. It throws a TypeError if the kind declares a group or key, which the job would lack. */
  body(...job: KindAndParams<Jobs>): string;
  /**
   * Runs each job by its kind. A job of an unknown kind waits for a newer worker, without using an attempt, until it is an
   * hour old. It then fails like any other, as does one that is not JSON.
   */
  router(handlers: { [Kind in keyof Jobs]-?: (params: Received<Jobs[Kind]>, job: Job) => unknown }): Handler;
}

/** Jobs maps the name of each kind of job to the type of its params. They travel as JSON, and their types are not checked at run time. */
export function kinds<Jobs>(options?: NoInfer<{ [Kind in keyof Jobs]?: KindOptions<Jobs[Kind]> }>): Kinds<Jobs>;

/**
 * Returns the values for INSERT INTO qserver_outbox (queue, body, options). The delay starts now, and the TTL when the row is
 * relayed. It throws if the message is invalid, or has a dedup ID.
 */
export function outboxRow(message: QueueMessage): [queue: string, body: Buffer, options: string];

/** A handler throws this to make its job a dead letter. If it has a cause but no message, the cause is reported. */
export class PermanentError extends Error {
  constructor(message?: string, options?: { cause?: unknown });
}

/** A handler throws this to run its job again, without using an attempt. Only a TTL limits how often it may do so. */
export class RetryLater extends Error {
  /** Throws a RangeError unless the delay is above 0, and at most ten years. */
  constructor(delay: number);
  readonly delay: number;
}

/** A line about a job has all but err, which only a failure has, and kind, if the job has none. */
export interface LogFields extends Partial<Pick<Job, 'queue' | 'id' | 'kind' | 'attempt'>> {
  /** What the function has thrown. For a module, it is a copy with only the name, message and stack. */
  err?: Error;
}

/** pino and console fit. */
export interface Logger {
  info(fields: LogFields, message: string): void;
  warn(fields: LogFields, message: string): void;
}

export interface WorkerOptions {
  /** In priority order. */
  queues: string | readonly string[];
  url?: string;
  /** Default: 1. */
  concurrency?: number;
  /** Extended while the job runs. Default: 30. */
  lease?: number;
  /**
   * Fails a job that runs longer. A module's process is killed. A function has its job.signal aborted, and is abandoned
   * after five more seconds, so it may run beside the job's retry.
   */
  timeout?: number;
  /**
   * How long jobs may go on after stop. Then, or at a second signal, job.signal aborts, and jobs that do not succeed are
   * released without using an attempt. After five more seconds, a module's process is killed, and a function is
   * abandoned. Default: no limit.
   */
  shutdownTimeout?: number;
  /** The first retry delay, which overrides the queue's backoff. */
  backoff?: number;
  /** Default: HOST:PID. */
  name?: string;
  /** The signals that call stop. Default: SIGTERM and SIGINT. */
  signals?: readonly NodeJS.Signals[];
  /** Gets failures and warnings. Default: console.error. */
  log?: (message: string) => void;
  /** Gets the lines that report no problem, such as the start line. Default: console.error, unless log is set. */
  info?: (message: string) => void;
  /** Replaces log and info, and also gets fields. */
  logger?: Logger;
}

export class Worker {
  /** A function runs in this process. A module, which exports the handler as `work` or default, runs in child processes. */
  constructor(handler: Handler | string | URL, options: WorkerOptions);
  /** Resolves once the worker has stopped. Rejects if the handler cannot be loaded, or the server refuses the worker. */
  run(): Promise<void>;
  /** Lets running jobs finish within the shutdownTimeout, and starts no more. */
  stop(): void;
  /**
   * Calls stop, and resolves once the running jobs have ended and their outcomes are reported. An outage delays it
   * by about a lease or the URL's timeout. It never rejects; run does. A handler that awaited it would wait for itself.
   */
  close(): Promise<void>;
}
/** `await using` calls close. */
export interface Worker extends AsyncDisposable {}

export class QserverError extends Error {
  /** After a failed enqueue: the index and ID of each message that is known to be stored. */
  stored?: Map<number, number | null>;
}
/** No server confirmed the call. Unless the message says that nothing was sent, it may have taken effect. */
export class UnavailableError extends QserverError {}
/** The server rejected the command. If that is an enqueue, the message is not stored. */
export class RefusedError extends QserverError {}
/** The queue is full or paused, or the server is out of space. */
export class NotStoredError extends RefusedError {}
export class TooLargeError extends RefusedError {}
export class PermissionError extends RefusedError {}
/** The credentials or a TLS certificate were rejected. */
export class AuthenticationError extends RefusedError {}
/** An unfinished batch of the queue has this name. */
export class BatchExistsError extends RefusedError {}
/** The batch has finished, or was never opened. */
export class NoBatchError extends RefusedError {}
/** The batch cannot be closed because it was aborted, or joined because it was canceled. */
export class BatchAbortedError extends RefusedError {}
