// @ts-check
'use strict';
const { clearTimeout, setImmediate, setTimeout } = process.getBuiltinModule('node:timers');
const { seconds, timerDelay } = require('./seconds');

/** Milliseconds within which a repeated signal counts as the first. npm passes on a Ctrl-C that has already arrived. */
const ECHO = 500;
/** Milliseconds that an interrupted job may take to end. */
const GRACE = 5000;

/** Decides when a stopping worker interrupts its jobs, and when it abandons them. */
class Shutdown {
  interrupted = false;
  #timeout;
  #interrupt;
  #abandon;
  #signaled = false;
  #echoOver = false;
  /** @type {NodeJS.Timeout | undefined} of the next step */
  #timer;

  /**
   * @param {number | undefined} timeout in seconds
   * @param {() => void} interrupt
   * @param {() => void} abandon
   */
  constructor(timeout, interrupt, abandon) {
    this.#timeout = timeout == null ? undefined : seconds('shutdownTimeout', timeout);
    this.#interrupt = interrupt;
    this.#abandon = abandon;
  }

  /** Starts the timeout, unless it has started. */
  begin() {
    if (this.#timeout !== undefined) this.#timer ??= setTimeout(() => this.#expire(), timerDelay(this.#timeout)).unref();
  }

  /** Returns whether a signal is the first. A later one ends the timeout. */
  countSignal() {
    if (!this.#signaled) {
      this.#signaled = true;
      // If a handler has blocked the event loop, a waiting echo is delivered after the timer, but before the immediate.
      setTimeout(() => setImmediate(() => { this.#echoOver = true; }), ECHO).unref();
      return true;
    }

    if (this.#echoOver) this.#expire();
    return false;
  }

  end() {
    clearTimeout(this.#timer);
  }

  #expire() {
    if (this.interrupted) return;
    this.interrupted = true;

    clearTimeout(this.#timer);
    this.#timer = setTimeout(this.#abandon, GRACE).unref();
    this.#interrupt();
  }
}

exports.Shutdown = Shutdown;
