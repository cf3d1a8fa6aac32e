// A live copy of keys in memory.

import { decode, toBytes } from "./encoding.js";
import { Unavailable } from "./errors.js";
import { Nodes, sleep } from "./nodes.js";
import { Watch } from "./watch.js";

/** @typedef {import("./encoding.js").Stored} Stored */

/**
 * The keys that match a pattern, kept current until the mirror is closed.
 *
 * A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys of
 * another cluster, unless that lacks most of them: a node may have been started with the wrong data directory.
 */
export class Mirror {
  /** The mirror contains all changes up to this revision. */
  revision = 0;
  /** Why the mirror may be out of date, or "" while it is current. */
  stale = "";

  #watch;
  #typed;
  /** @type {Map<string, Stored>} */
  #values = new Map();
  #cluster = ""; // that the values came from
  #logged = new Set(); // warnings since the mirror was last current
  /** @type {Set<Set<string>>} */
  #unseen = new Set(); // for each iterator of changes
  /** @type {((value?: unknown) => void)[]} */
  #waiting = [];
  #closed = false;

  /**
   * @private
   * @param {Watch} watch
   * @param {boolean} typed
   */
  constructor(watch, typed) {
    this.#watch = watch;
    this.#typed = typed;
  }

  /**
   * Opens a mirror without a Client, and returns it when it is complete.
   * @param {string | string[] | Nodes} urls
   * @param {string} [match]
   * @param {import("./nodes.js").Options} options a timeout of null waits forever
   */
  static async open(urls, match = ">", { timeout = 30_000, typed = false, ...options } = {}) {
    const mirror = new Mirror(new Watch(urls instanceof Nodes ? urls : new Nodes(urls, options), match), typed);
    let timer;
    try {
      await new Promise((resolve, reject) => {
        if (timeout !== null && Number.isFinite(timeout)) {
          timer = setTimeout(() => {
            const reason = mirror.stale || "values are still arriving";
            reject(new Unavailable(`${match} is not complete after ${timeout} ms: ${reason}`));
          }, timeout);
        }
        mirror.#waiting.push(resolve);
        mirror.#watch.run(update => mirror.#apply(update), reason => mirror.#warn(reason)).catch(reject);
      });
    } catch (error) {
      mirror.close();
      throw error;
    } finally {
      clearTimeout(timer);
    }
    return mirror;
  }

  /**
   * Returns a value, or undefined if there is no such key. U+FFFD replaces bytes that are not UTF-8.
   * @param {string} key
   */
  get(key) {
    const stored = this.#values.get(key);
    return stored === undefined ? undefined : decode(stored, this.#typed);
  }

  /**
   * Returns a value as it is stored, or undefined if there is no such key.
   * @param {string} key
   */
  bytes(key) {
    const stored = this.#values.get(key);
    return stored === undefined ? undefined : toBytes(stored).slice();
  }

  /** Returns a snapshot of all keys and values. */
  state() {
    return new Map([...this.#values.keys()].map(key => [key, this.get(key)]));
  }

  /**
   * Yields all keys, and then those that have changed or were deleted since, until the mirror is closed. A slow loop
   * receives the changes of several revisions together.
   */
  async *changes() {
    const unseen = new Set(this.#values.keys());
    this.#unseen.add(unseen);
    try {
      for (let first = true; !this.#closed; first = false) {
        if (first || unseen.size > 0) {
          const keys = new Set(unseen);
          unseen.clear();
          yield keys;
          await sleep(0); // lets other tasks run, and more changes arrive
        } else {
          await new Promise(resolve => this.#waiting.push(resolve));
        }
      }
    } finally {
      this.#unseen.delete(unseen);
    }
  }

  /** Disconnects, which lets Node.js exit. The values remain readable. */
  close() {
    this.#closed = true;
    this.stale = "closed";
    this.#watch.close();
    this.#wake();
  }

  #wake() {
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  /** @param {string} reason */
  #warn(reason) {
    if (this.#closed) return;
    this.stale = reason;
    if (!this.#logged.has(reason) && this.#logged.size < 10) {
      this.#logged.add(reason);
      console.warn(`perhaps out of date: ${reason}`);
    }
  }

  /** @param {import("./watch.js").Update} update */
  #apply({ changes, complete, revision, cluster, stale }) {
    if (complete) {
      const missing = [...this.#values.keys()].filter(key => !changes.has(key));
      if (cluster !== this.#cluster && missing.length > changes.size) {
        throw new Error("the node belongs to another cluster, which lacks many of the keys");
      }
      for (const key of missing) changes.set(key, undefined);
    }
    for (const [key, stored] of changes) {
      if (same(stored, this.#values.get(key))) continue;
      if (stored === undefined) this.#values.delete(key);
      else this.#values.set(key, stored);
      for (const keys of this.#unseen) keys.add(key);
    }
    this.#cluster = cluster;
    this.revision = revision;
    if (stale) {
      this.#warn(stale);
    } else {
      this.stale = "";
      if (this.#logged.size > 0) console.warn("current again");
      this.#logged.clear();
    }
    this.#wake();
  }
}

/**
 * @param {Stored | undefined} a
 * @param {Stored | undefined} b
 */
function same(a, b) {
  if (!(a instanceof Uint8Array && b instanceof Uint8Array)) return a === b;
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}
