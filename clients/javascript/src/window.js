// A bound on the requests in flight, so that a burst completes instead of timing out as a whole.

import { Unavailable } from "./errors.js";

const size = 256; // each request takes a connection
const maxSize = 2048; // as in the Go client
const step = 128; // more requests per tick
const tick = 10; // ms; a process is busy if a tick takes twice as long
const maxQuietTicks = 8; // more than a nearby node needs to respond to a busy process
const share = 1 / 8; // a process that does nothing but send requests spends about a quarter of its time on starting them

/** @typedef {{latest: number, resolve: () => void, reject: (reason: unknown) => void, leaveGroup?: () => void}} Waiter */

/**
 * Admits requests in the order of their calls. They must all have the same timeout: those in flight then end before a waiting
 * one's deadline, so it needs no timer.
 *
 * The first `size` requests of a burst are sent immediately. If it has at most `maxSize`, the rest follow within a tick. A longer
 * burst is paced: a response admits a waiter only while fewer than `size` are in flight.
 *
 * Over a slow link, that is too few, so ticks admit more, up to `maxSize`. But if the requests themselves keep the process busy,
 * more would only delay its locks' renewals. A busy process therefore gets more only while no response arrives, or while it
 * spends less than `share` of its time on starting requests. A stalled node looks like a slow link.
 */
export class Window {
  #inFlight = 0;
  #paced = false; // until no request waits
  #quietTicks = 0; // since a request last ended
  #started = 0;
  #startCost = 0; // ms; a moving average
  #credit = 0; // how many more starts fit into the share; negative after too many
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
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
      const began = performance.now(), response = request(timeout);
      this.#charge(performance.now() - began);
      return await response;
    } finally {
      this.#inFlight--;
      this.#quietTicks = 0;
      this.#admit(size);
    }
  }

  /** @param {number} cost of starting a request, in ms */
  #charge(cost) {
    this.#startCost += (cost - this.#startCost) / Math.min(++this.#started, step);
    this.#credit = Math.max(this.#credit - 1, -size);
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
      this.#paced ||= this.#inFlight + this.#waiting.size > maxSize;
      if (signal) this.#joinGroup(waiter, signal);
      this.#widenSoon();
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
    this.#paced &&= this.#waiting.size > 0;
    waiter.leaveGroup?.();
    return waiter;
  }

  /**
   * Admits the first waiters that still have time.
   * @param {number} limit on the requests in flight, if they are paced
   */
  #admit(limit) {
    while (this.#waiting.size > 0 && this.#inFlight < (this.#paced ? limit : maxSize)) {
      const waiter = this.#remove(this.#queue.next().value);
      if (performance.now() < waiter.latest) {
        this.#inFlight++;
        waiter.resolve();
      } else {
        waiter.reject(new Unavailable("the request was not sent; too many earlier ones of this client still awaited a response"));
      }
    }
    this.#widenSoon();
  }

  #widenSoon() {
    if (this.#waiting.size === 0 || this.#inFlight >= maxSize) {
      clearTimeout(this.#timer);
      this.#timer = undefined;
      return;
    }
    const began = performance.now();
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      const elapsed = performance.now() - began;
      const earned = share * elapsed / Math.max(this.#startCost, 0.001); // a coarse clock can measure 0
      this.#credit = Math.min(this.#credit + earned, maxSize - this.#inFlight);
      const hasRoom = ++this.#quietTicks > maxQuietTicks || elapsed < 2 * tick;
      const extra = Math.max(this.#credit, hasRoom ? step : 0);
      this.#admit(Math.min(this.#inFlight + extra, maxSize));
    }, tick);
  }
}
