// Gives each write a deadline in cluster time, and keeps a client's later writes behind one that it has given up.

import { sleep } from "./background.js";
import { toBytes } from "./encoding.js";

const slowest = 0.8, fastest = 1.25; // the rate of the cluster's clock relative to this host's, if each is slewed by 10%
const fresh = 1000; // how old a reading may be for a large write
const large = 64 << 10; // bytes that are worth a round trip to avoid a second upload
const early = 2; // a request may end this long before its deadline

/** A cluster time, and this host's clocks at that moment. */
class Reading {
  #monotonic = performance.now();
  #wall = Date.now();

  /**
   * @param {string} era
   * @param {number} time
   */
  constructor(era, time) {
    this.era = era;
    this.time = time;
  }

  /** Only the wall clock counts a sleep of the host. */
  get age() {
    return Math.max(performance.now() - this.#monotonic, Date.now() - this.#wall);
  }

  /**
   * Returns a lower bound of the cluster time.
   * @param {number} monotonic a time of performance.now
   */
  atLeast(monotonic) {
    const elapsed = monotonic - this.#monotonic;
    return this.time + Math.min(slowest * elapsed, fastest * elapsed);
  }
}

/** Keeps the leader's latest reading. */
export class Clock {
  /** @type {Reading | undefined} */
  reading;

  /**
   * Adopts the reading in a response. Returns false if there is none.
   * @param {Headers} headers
   */
  observe(headers) {
    const found = /^([!-~]{1,64}) (\d{1,16})$/.exec(headers.get("Watch-Clock") ?? "");
    if (found) this.reading = new Reading(found[1], Number(found[2]));
    return Boolean(found);
  }
}

/** The attempts of one call. */
export class Write {
  #clock;
  /** @type {Reading | undefined} when the first attempt with a reading was sent */
  #first;
  #redated = false;
  #open = 0; // attempts with a window that no node has rejected

  /**
   * @param {Clock} clock
   * @param {number} timeout
   */
  constructor(clock, timeout) {
    this.#clock = clock;
    this.deadline = performance.now() + timeout;
  }

  /** Whether an attempt may take effect until the deadline. One without a window has none, so waiting is pointless. */
  get open() {
    return this.#open > 0;
  }

  /** @param {string | Uint8Array} body */
  needsReading(body = "") {
    return (this.#clock.reading?.age ?? Infinity) > fresh && toBytes(body).length > large;
  }

  /** Returns the header of the next attempt. */
  startAttempt() {
    const { reading } = this.#clock;
    if (!reading) return { "Watch-Window": "ask" };
    const first = this.#first ??= new Reading(reading.era, reading.time + reading.age);
    // Counting back from the latest reading also works for a first attempt under an earlier leader.
    let sent = reading.atLeast(performance.now()) - fastest * first.age;
    // The age is too low if both clocks have stood still, as in a paused VM.
    if (first.era === reading.era) sent = Math.min(sent, first.time);
    const [until, since] = [reading.atLeast(this.deadline - early), sent].map(time => Math.max(0, Math.floor(time)));
    this.#open++;
    return { "Watch-Window": `${reading.era} ${until} ${first.era} ${since}` };
  }

  /** Notes that the latest attempt changed nothing. */
  rejected() {
    this.#open = Math.max(0, this.#open - 1);
  }

  /** Notes that the store has an outcome for the request ID, so that no other attempt can take effect. */
  decided() {
    this.#open = 0;
  }

  startOver() {
    this.#first = undefined;
  }

  /** Returns true once, to retry a write that looks forgotten. An old reading dates it much too early. */
  redate() {
    const redated = this.#redated;
    this.#redated = true;
    return !redated;
  }
}

/** @typedef {{keys: Set<string>, deadline: number, settled: Promise<void>}} Abandoned */

/** The writes that a client has given up, and that may still take effect. */
export class AbandonedWrites {
  /** @type {Set<Abandoned>} */
  #writes = new Set();

  /**
   * @param {string[]} keys
   * @param {Write} write
   * @param {Promise<unknown>} attempts ends with the one in flight
   */
  add(keys, write, attempts) {
    /** @type {Abandoned} */
    const abandoned = {
      keys: new Set(keys),
      deadline: write.deadline,
      settled: new Promise(resolve => attempts.catch(() => {}).then(() => {
        if (write.open) return;
        this.#writes.delete(abandoned);
        resolve();
      })),
    };
    this.#writes.add(abandoned);
  }

  /**
   * Waits until those that name any of the keys have a response, or are past their deadline. If there are none, it
   * returns undefined, so that the caller need not yield.
   * @param {string[]} keys
   * @param {AbortSignal} [signal] ends the wait
   */
  settle(keys, signal) {
    const now = performance.now(), earlier = [];
    for (const write of this.#writes) {
      if (now >= write.deadline) this.#writes.delete(write);
      else if (keys.some(key => write.keys.has(key))) earlier.push(write);
    }
    return earlier.length > 0 ? this.#wait(earlier, signal) : undefined;
  }

  /**
   * @param {Abandoned[]} earlier
   * @param {AbortSignal} [signal]
   */
  async #wait(earlier, signal) {
    for (const write of earlier) {
      while (this.#writes.has(write) && performance.now() < write.deadline && !signal?.aborted) {
        const woken = new AbortController(), wake = () => woken.abort();
        write.settled.then(wake);
        signal?.addEventListener("abort", wake);
        await sleep(write.deadline - performance.now(), woken.signal);
        signal?.removeEventListener("abort", wake);
      }
    }
  }
}
