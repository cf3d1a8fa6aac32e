// What long-running work needs: pauses between retries, and a quiet log.

const maxPause = 5000;

/** The longest delay that setTimeout supports. */
export const maxDelay = 2 ** 31 - 1;

/** Pauses that double with each failure, with jitter, so that a fleet eases off a cluster that is struggling. */
export class Backoff {
  #first;
  #urgent;
  #pause;
  #failingSince = Infinity;
  #next = 0;

  /** For the time that a retry is urgent, such as the TTL of a lease, pauses stay below an eighth of that time. */
  constructor({ first = 50, urgent = 0 } = {}) {
    this.#first = this.#pause = first;
    this.#urgent = urgent;
  }

  reset() {
    this.#pause = this.#first;
    this.#failingSince = Infinity;
    this.#next = 0;
  }

  fail() {
    const now = performance.now();
    this.#failingSince = Math.min(this.#failingSince, now);
    const pause = Math.min(this.#pause, maxPause, now - this.#failingSince < this.#urgent ? this.#urgent / 8 : Infinity);
    this.#pause = 2 * pause;
    this.#next = now + pause * (0.5 + Math.random() / 2);
  }

  /** The time until the next attempt is due. */
  get remaining() {
    return Math.max(0, this.#next - performance.now());
  }
}

/** Logs when a problem starts, changes and ends, but not each retry. */
export class ProblemLog {
  #problem;
  #recovery;
  #logged = new Set();

  /**
   * @param {string} problem
   * @param {string} recovery
   */
  constructor(problem, recovery) {
    this.#problem = problem;
    this.#recovery = recovery;
  }

  /**
   * Logs each reason once until the recovery or, if there is a kind, each change of kind.
   * @param {string} reason
   */
  fail(reason, kind = "") {
    if (this.#logged.has(kind || reason) || this.#logged.size >= 10) return;
    if (kind) this.#logged.clear();
    this.#logged.add(kind || reason);
    console.warn(`${this.#problem}: ${reason}`);
  }

  recover() {
    if (this.#logged.size > 0) console.warn(this.#recovery);
    this.#logged.clear();
  }
}

const maxNamed = 3; // streams that log the same reason

/** @type {Map<StreamLog, Set<string>>} for each stream that has logged a problem, and has not recovered or closed */
const streamProblems = new Map();

/** Logs the problems of one stream, unless other streams have, because one outage affects all of them. */
export class StreamLog {
  #match;
  #failing = false;

  /** @param {string} match */
  constructor(match) {
    this.#match = match;
  }

  /** @param {string} reason */
  fail(reason) {
    const own = streamProblems.get(this) ?? new Set();
    const named = [...streamProblems.values()].filter(reasons => reasons.has(reason)).length;
    if (named < (this.#failing ? 1 : maxNamed) && own.size < 10) {
      streamProblems.set(this, own.add(reason));
      const rest = named === maxNamed - 1 ? "; further watches with this problem are not logged" : "";
      console.warn(`${this.#match} is perhaps out of date: ${reason}${rest}`);
    }
    this.#failing = true;
  }

  recover() {
    if (streamProblems.delete(this)) console.warn(`${this.#match} is current again`);
    this.#failing = false;
  }

  close() {
    streamProblems.delete(this);
  }
}

/**
 * Resolves after a time, or earlier when the signal fires.
 * @param {number} time
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(time, signal) {
  return new Promise(resolve => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : Math.max(0, Math.min(time, maxDelay)));
    signal?.addEventListener("abort", wake);
  });
}

/**
 * Waits for work that may hang, but does not stop it.
 * @param {number} time
 * @param {Promise<unknown> | undefined} work
 */
export async function waitAtMost(time, work) {
  const done = new AbortController();
  await Promise.race([work, sleep(time, done.signal)]);
  done.abort();
}
