// Keys that live as long as this process renews them: held keys and locks.

import { subjectForm } from "./encoding.js";
import { Conflict, LockLost, NotFound, Unavailable, isTransient } from "./errors.js";
import { sleep } from "./nodes.js";
import { Store, defaultPatience, uniqueId } from "./store.js";
import { Watch } from "./watch.js";

/** @typedef {import("./nodes.js").Nodes} Nodes */
/** @typedef {import("./encoding.js").Stored} Stored */

const maxDelay = 2 ** 31 - 1; // the longest that setTimeout supports

/** A key with a TTL, and the requests that keep it. */
class Lease {
  #ended = new AbortController();
  signal = this.#ended.signal;
  revision = 0;

  /**
   * @param {Nodes} nodes
   * @param {string} key
   * @param {number} ttl
   */
  constructor(nodes, key, ttl) {
    if (!(ttl >= 1000 && ttl <= maxDelay)) throw new RangeError(`the TTL is ${ttl} ms; pass 1000 to ${maxDelay}`);
    this.nodes = nodes;
    this.key = key;
    this.ttl = ttl;
    this.patience = Math.min(defaultPatience, ttl / 8); // leaves time to try other nodes before the lease ends
  }

  /** Returns a store whose requests end with the lease. */
  store(timeout = Math.min(this.ttl / 2, 30_000)) {
    return new Store(this.nodes, false, { timeout, patience: this.patience, signal: this.signal });
  }

  /** Returns a store whose requests outlast the lease, by a few seconds at most. */
  detachedStore() {
    return new Store(this.nodes, false, { timeout: 2 * defaultPatience, patience: this.patience });
  }

  /** Returns false if the key is gone or was overwritten. */
  async renew() {
    try {
      await this.store().batch([{ op: "renew", key: this.key, ttl: this.ttl, ifRevision: this.revision }]);
      return true;
    } catch (error) {
      if (error instanceof NotFound || error instanceof Conflict) return false;
      throw error;
    }
  }

  /**
   * Waits, and returns false if the lease has ended.
   * @param {number} time
   */
  async pause(time) {
    await sleep(time, this.signal);
    return !this.signal.aborted;
  }

  /** @param {unknown} [reason] */
  end(reason) {
    this.#ended.abort(reason);
  }

  async release() {
    this.end();
    if (!this.revision) return;
    await this.detachedStore().delete(this.key, { ifRevision: this.revision }).catch(() => {}); // gone, or will expire
  }
}

/** A key that Client.hold keeps in the store. */
export class Hold {
  #lease;
  #stored;

  /**
   * @private
   * @param {Lease} lease
   * @param {Stored} stored
   */
  constructor(lease, stored) {
    this.#lease = lease;
    this.#stored = stored;
    this.key = lease.key;
    /** Fires when the hold is released, or ends because of the error that is its reason. */
    this.signal = lease.signal;
  }

  /**
   * Implements Client.hold.
   * @param {Nodes} nodes
   * @param {string} key
   * @param {Stored} stored
   * @param {{ttl: number, timeout: number}} options
   */
  static async start(nodes, key, stored, { ttl, timeout }) {
    const lease = new Lease(nodes, key, ttl);
    const store = lease.store(timeout);
    try {
      lease.revision = await store.put(key, stored, { ttl, ifRevision: 0 });
    } catch (error) {
      if (!(error instanceof Conflict)) throw error;
      const permanent = await store.get(key).then(entry => entry.ttl === undefined, failure => {
        if (!(failure instanceof NotFound)) throw failure;
      });
      if (permanent) throw error; // so it is not left over from an earlier run
      lease.revision = await store.put(key, stored, { ttl });
    }
    const hold = new Hold(lease, stored);
    hold.#keep();
    return hold;
  }

  /** Deletes the key. If no node responds within a few seconds, the key expires instead. */
  release() {
    return this.#lease.release();
  }

  async #keep() {
    const lease = this.#lease;
    let requestId; // of a put in doubt, whose retry must not conflict with the put itself
    for (let pause = lease.ttl / 4; await lease.pause(pause);) {
      try {
        if (requestId || !await lease.renew()) {
          requestId ??= uniqueId();
          lease.revision = await lease.store().put(this.key, this.#stored, { ttl: lease.ttl, ifRevision: 0, requestId });
          requestId = undefined;
        }
        pause = lease.ttl / 4;
      } catch (error) {
        if (lease.signal.aborted) return;
        if (pause || !isTransient(error)) console.warn(`the held key ${this.key} may be missing: ${error}`);
        if (!isTransient(error)) lease.end(error);
        pause = 0;
      }
    }
  }
}

/**
 * A lock that Client.lock has acquired.
 *
 * Each contender creates the key NAME.lock.<random>, and the lowest revision holds the lock. The others each watch the
 * key before their own. The lease ends three quarters of the TTL after the last successful renewal was sent, which
 * leaves the holder a quarter to stop before the key can expire.
 */
export class Lock {
  #lease;
  #expires = Infinity;
  #timer = 0;
  /** @type {Watch | undefined} */
  #watch;

  /**
   * @private
   * @param {Lease} lease
   */
  constructor(lease) {
    this.#lease = lease;
    this.key = lease.key;
    /** Fires when the lock is released, or with the reason LockLost when it is lost. */
    this.signal = lease.signal;
    this.signal.addEventListener("abort", () => {
      clearTimeout(this.#timer);
      this.#watch?.close();
    });
  }

  /**
   * Implements Client.lock.
   * @param {Nodes} nodes
   * @param {string} name
   * @param {Stored} stored
   * @param {{ttl: number, signal?: AbortSignal}} options
   */
  static async acquire(nodes, name, stored, { ttl, signal }) {
    if (!name || typeof name !== "string") throw new TypeError("a lock needs a name; pass a key such as jobs.nightly");
    while (!signal?.aborted) {
      const lock = new Lock(new Lease(nodes, `${name}.lock.${uniqueId()}`, ttl));
      const giveUp = () => lock.#lease.end();
      signal?.addEventListener("abort", giveUp);
      try {
        await lock.#enter(stored);
        if (await lock.#awaitTurn()) {
          lock.#watchOwnKey();
          return lock;
        }
      } catch (error) { // join the queue again after an outage
        if (!lock.signal.aborted && !isTransient(error)) {
          await lock.release();
          throw error;
        }
      } finally {
        signal?.removeEventListener("abort", giveUp);
      }
      await lock.release();
    }
    throw signal.reason;
  }

  /** The fencing token: each later holder has a higher one. */
  get revision() {
    return this.#lease.revision;
  }

  /** Whether this process still holds the lock. Reads the clock, so it is also correct when timers are late. */
  get held() {
    if (performance.now() >= this.#expires) this.#timeOut();
    return !this.signal.aborted;
  }

  /**
   * Returns an operation that makes a batch fail with Conflict unless this process holds the lock.
   * @returns {import("./store.js").Operation}
   */
  fence() {
    return { op: "check", key: this.key, ifRevision: this.revision };
  }

  /** Passes the lock on. If no node responds within a few seconds, it expires instead. */
  release() {
    return this.#lease.release();
  }

  #timeOut() {
    this.#lease.end(new LockLost(`the lock was not renewed for ${this.#lease.ttl * 0.75} ms`));
  }

  #deleted() {
    this.#lease.end(new LockLost("the key of the lock was deleted or has expired"));
  }

  /** @param {Stored} stored */
  async #enter(stored) {
    // An abandoned key would block the queue until it expires, so the put is never aborted, and retries are the same put.
    const store = this.#lease.detachedStore();
    const options = { ttl: this.#lease.ttl, ifRevision: 0, requestId: uniqueId() };
    while (!this.revision) {
      try {
        this.#lease.revision = await store.put(this.key, stored, options);
      } catch (error) {
        if (this.signal.aborted || !isTransient(error)) throw error;
      }
    }
    await this.#extend(); // the put may have waited for a node, so the lease starts here
    this.#keep();
  }

  async #extend() {
    const sent = performance.now(); // the store restarts the TTL no earlier than this
    if (!await this.#lease.renew()) this.#deleted();
    if (!this.held) return;
    this.#expires = sent + this.#lease.ttl * 0.75;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#timeOut(), Math.max(0, this.#expires - performance.now()));
  }

  async #keep() {
    while (await this.#lease.pause(this.#expires - this.#lease.ttl / 2 - performance.now())) {
      try {
        await this.#extend();
        this.#watch?.followRequests();
      } catch (error) {
        if (!isTransient(error)) this.#lease.end(new LockLost(`the lock cannot be renewed: ${error}`));
      }
    }
  }

  /** Waits until no earlier contender is left. Returns false if the lease ends first. */
  async #awaitTurn() {
    const pattern = subjectForm(this.key).replace(/[^.]*$/, "*");
    while (this.held) {
      try {
        const contenders = (await this.#lease.store().list(pattern)).sort((a, b) => a.revision - b.revision);
        const place = contenders.findIndex(entry => entry.key === this.key);
        if (place === 0) return this.held;
        if (place < 0) this.#deleted();
        else await this.#awaitDeletion(contenders[place - 1]);
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
      }
    }
    return false;
  }

  #watchOwnKey() {
    this.#awaitDeletion(this).then(() => this.#deleted(), () => {}); // after an error the next renewal notices
  }

  /**
   * Waits until the key written at a revision is gone, or the lease ends.
   * @param {{key: string, revision: number}} entry
   */
  async #awaitDeletion({ key, revision }) {
    if (!this.held) return;
    const watch = this.#watch = new Watch(this.#lease.nodes, subjectForm(key), this.#lease.patience);
    let exists = false;
    await watch.run(update => {
      if (update.complete || update.changes.has(key)) exists = update.changes.get(key) !== undefined;
      if (!exists && update.revision >= revision) watch.close(); // a node that lags has not seen the key yet
    }, () => {});
  }
}
