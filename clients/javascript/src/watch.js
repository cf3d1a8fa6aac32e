// Every change to some keys, in order.

import { decode, keyOf, storedOf, toBytes } from "./encoding.js";
import { Unavailable, rejectUnknown } from "./errors.js";
import { checkRevision } from "./store.js";
import { Stream } from "./stream.js";

/**
 * A change to a key, or one of two notices, whose key is "".
 *
 * After "reset", changes are missing or the store was restored, so discard whatever you derived from earlier events.
 * "synced" follows the current values of a watch with initial.
 * @typedef {object} WatchEvent
 * @property {"put" | "delete" | "expire" | "reset" | "synced"} op
 * @property {string} key
 * @property {any} [value] undefined unless op is "put"
 * @property {Uint8Array} [bytes] the value as it is stored
 * @property {number} revision the changes of a batch share one; 0 for a reset
 */

/**
 * @typedef {object} WatchOptions
 * @property {boolean} [initial] yields the current values first, and again after each reset
 * @property {number} [after] starts after this revision instead of now
 * @property {AbortSignal} [signal] closes the watch, whose iteration then throws the signal's reason
 */

/**
 * The async iterator that Client.watch returns. It yields each change once, also across failovers, until it is closed
 * or the loop is left. It reads from the node only when you request an event, so a slow loop uses no memory.
 */
export class Watch {
  /** All changes up to this revision have been yielded. Pass it as after to resume. */
  revision = 0;

  #stream;
  #typed;
  #signal;
  /** @type {import("./stream.js").Update | undefined} */
  #pending;
  #events = this.#iterate();

  /**
   * @private
   * @param {Stream} stream
   * @param {boolean} typed
   * @param {AbortSignal} [signal]
   */
  constructor(stream, typed, signal) {
    this.#stream = stream;
    this.#typed = typed;
    this.#signal = signal;
    signal?.addEventListener("abort", this.close);
  }

  /**
   * Implements Client.watch.
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string} match
   * @param {WatchOptions} options
   * @param {{typed: boolean, timeout: number}} client
   */
  static async open(nodes, match, { initial = false, after, signal, ...unknown }, { typed, timeout }) {
    rejectUnknown(unknown);
    signal?.throwIfAborted();
    const position = after === undefined ? "" : String(checkRevision(after));
    const watch = new Watch(new Stream(nodes, match, { initial, position, everyChange: true }), typed, signal);
    watch.revision = after ?? 0;
    let reason = "";
    const timer = setTimeout(() => {
      reason = watch.stale;
      watch.close();
    }, timeout);
    try {
      if (await watch.#fill()) return watch;
      throw new Unavailable(`no node served the watch within ${timeout} ms: ${reason}`);
    } catch (error) {
      watch.close();
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Why changes may be arriving late, or "" while the watch is current. */
  get stale() {
    return this.#stream.stale;
  }

  /** Disconnects, which ends the iteration and lets Node.js exit. */
  close = () => {
    this.#signal?.removeEventListener("abort", this.close);
    this.#stream.close();
  };

  next() {
    return this.#events.next();
  }

  return() {
    this.close();
    return this.#events.return();
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  /** Waits until an update is pending. Returns false if the watch is closed. */
  async #fill() {
    while (!this.#pending && !this.#stream.closed) {
      await this.#stream.step(update => {
        this.#pending = update;
        if (update.revision && !update.changes.length && !update.complete) this.revision = update.revision;
      });
    }
    this.#signal?.throwIfAborted();
    return !this.#stream.closed;
  }

  /** @returns {AsyncGenerator<WatchEvent, void>} */
  async *#iterate() {
    while (await this.#fill() && this.#pending) {
      const { changes, complete, reset, revision } = this.#pending;
      this.#pending = undefined;
      /** @type {WatchEvent[]} */
      const events = changes.map(change => {
        const stored = storedOf(change);
        const [value, bytes] = stored === undefined ? [] : [decode(stored, this.#typed), toBytes(stored)];
        return { op: change.op, key: keyOf(change), value, bytes, revision: change.revision };
      });
      if (reset) events.unshift({ op: "reset", key: "", revision: 0 });
      if (complete) events.push({ op: "synced", key: "", revision });
      for (const event of events) {
        if (this.#stream.closed) break;
        if (event === events.at(-1)) this.revision = revision || this.revision;
        yield event;
      }
    }
  }
}
