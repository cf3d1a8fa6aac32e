// A bound on the requests in flight, so that a burst completes instead of timing out as a whole.

import { Unavailable } from "./errors.js";

const size = 256; // each request takes a connection

/** @typedef {{latest: number, resolve: () => void, reject: (reason: unknown) => void, leaveGroup?: () => void}} Waiter */

/**
 * Admits requests in the order of their calls. They must all have the same timeout: those in flight then end before a waiting
 * one's deadline, so it needs no timer.
 */
export class Window {
  #inFlight = 0;
  /** @type {Set<Waiter>} */
  #waiting = new Set();
  #queue = this.#waiting.values(); // never reaches its end; a new iterator would have to skip all deleted entries
  /** @type {Map<AbortSignal, {waiters: Set<Waiter>, abort: () => void}>} */
  #groups = new Map();

  /**
   * Runs a request with the time that is left once it has its turn.
   * @template T
   * @param {number} timeout
   * @param {AbortSignal | undefined} signal
   * @param {(timeout: number) => Promise<T>} request
   */
  async run(timeout, signal, request) {
    signal?.throwIfAborted();
    if (this.#inFlight < size) {
      this.#inFlight++;
    } else {
      const began = performance.now();
      await this.#wait(began + 0.9 * timeout, signal); // any later, a write would only have an unknown outcome
      timeout = Math.round(timeout - (performance.now() - began));
    }
    try {
      return await request(timeout);
    } finally {
      this.#passOn();
    }
  }

  /**
   * @param {number} latest
   * @param {AbortSignal} [signal]
   * @returns {Promise<void>}
   */
  #wait(latest, signal) {
    return new Promise((resolve, reject) => {
      const waiter = { latest, resolve, reject };
      this.#waiting.add(waiter);
      if (signal) this.#joinGroup(waiter, signal);
    });
  }

  /**
   * The waiters of a signal share one listener, because adding thousands takes Node.js quadratic time.
   * @param {Waiter} waiter
   * @param {AbortSignal} signal
   */
  #joinGroup(waiter, signal) {
    const group = this.#groups.get(signal) ?? {
      waiters: new Set(),
      abort: () => {
        for (const aborted of group.waiters) this.#remove(aborted).reject(signal.reason);
      },
    };
    this.#groups.set(signal, group);
    signal.addEventListener("abort", group.abort); // does nothing the second time
    group.waiters.add(waiter);
    waiter.leaveGroup = () => {
      group.waiters.delete(waiter);
      if (group.waiters.size > 0) return;
      this.#groups.delete(signal);
      signal.removeEventListener("abort", group.abort);
    };
  }

  /** @param {Waiter} waiter */
  #remove(waiter) {
    this.#waiting.delete(waiter);
    waiter.leaveGroup?.();
    return waiter;
  }

  /** Gives a place to the first waiter that still has time. */
  #passOn() {
    while (this.#waiting.size > 0) {
      const waiter = this.#remove(this.#queue.next().value);
      if (performance.now() < waiter.latest) return waiter.resolve();
      waiter.reject(new Unavailable(`the request was not sent; ${size} earlier ones of this client still awaited a response`));
    }
    this.#inFlight--;
  }
}
