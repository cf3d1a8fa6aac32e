// A live copy of keys in memory.

import { maxDelay, sleep, waitAtMost } from "./background.js";
import { Cache } from "./cache.js";
import { keyOf, storedOf, subjectForm, toBytes } from "./encoding.js";
import { Rejected, Unavailable, checkOptions } from "./errors.js";
import { Layers, sameContent, withForm } from "./layers.js";
import { Nodes, clientOptions } from "./nodes.js";
import { Digest, Reporter, checksum } from "./report.js";
import { Opener, holdsSealed } from "./sealed.js";
import { checkRevision } from "./store.js";
import { Stream, arriving } from "./stream.js";
import { decode } from "./values.js";

/** @typedef {import("./cache.js").Snapshot} Snapshot */
/** @typedef {import("./layers.js").Value} Value */
/** @typedef {import("./layers.js").State} State */
/** @typedef {import("./sealed.js").Rejection} Rejection */

/**
 * @typedef {object} MirrorOptions
 * @property {boolean} [wait] if false, the mirror opens immediately, and is empty and stale until a node sends the keys
 * @property {AbortSignal | null} [signal] ends the wait for the keys
 * @property {(state: State) => unknown} [apply] receives the first state and then the newest after each change;
 *   it may be async, and throws to reject a state, which is then retried with growing pauses; the mirror shows the
 *   last accepted state, and is empty until there is one
 * @property {string} [report] a prefix under which the outcome is kept in a key, for watchcast rollout
 * @property {string} [name] of this process in the report; the host's name by default
 * @property {string} [cache] a file for the accepted state; the mirror starts from the file, and is stale, if no node responds
 *   within 3 s or apply rejects the first state
 * @property {import("./sealed.js").OpenSealed} [openSealed] receives a stored key and its sealed value, and returns the clear
 *   text for apply and reads; a state is rejected if it throws, or if there is a sealed value and apply, but no openSealed
 */

export const mirrorOptions = ["apply", "wait", "signal", "report", "name", "cache", "openSealed"];

const firstRefresh = 200; // how long wait expects a change to the mirror's keys before it asks for the node's revision
const firstRetry = 250, maxRetry = 30_000; // pauses before a rejected state is applied again
const patience = 3000; // how long a mirror waits for a node before it starts from its cache file
const nodePatience = 1000; // its share for a silent node, so that the others get a turn
const minAttempts = 2; // with the cache file's keys, before older ones from a node without quorum get a turn
const emptyLogInterval = 60_000; // between warnings that all keys are gone, which is routine for a list of jobs
const saveTimeout = 2000; // how long opening and closing wait for the cache file to be written

const slowApply = "apply is taking too long to keep up with the changes";
const anotherCluster = "the node belongs to another cluster, which lacks many of the keys";

/**
 * The keys that match some patterns, kept current until the mirror is closed.
 *
 * A mirror moves from one state of the store to a later one, so it never shows part of a batch. It adopts the keys of
 * another cluster, unless that lacks most of its own, because a node may have been started with the wrong data
 * directory. It then stays as it is, is stale, and keeps trying the nodes.
 *
 * With apply or a cache file, reads show the last state that the application has accepted, while the values follow the cluster.
 * The values start as the file's, so that a node's keys are compared with those as they are with any others.
 */
export class Mirror {
  /** The mirror contains all changes up to this revision. It is 0 until the first values have arrived. */
  revision = 0;

  #nodes;
  #stream;
  #layers;
  #typed;
  #timeout;
  /** @type {Map<string, Value>} of all layers, by stored key */
  #values = new Map();
  #revision = 0; // of the values
  /** @type {Snapshot | undefined} what reads return instead */
  #shown;
  #accepted = false; // the application has accepted that state
  /** @type {Omit<Snapshot, "values">} the last state that the consumer has taken */
  #offered = { revision: 0, cluster: "" };
  #loaded = false; // a node has sent them
  #lastChange = 0; // the revision of the last put or delete, or 0
  #emptied = -Infinity; // when the loss of all keys was last logged
  #warnsOfSealed = false;
  #rejection = ""; // why the application has rejected the newest state
  #sum;
  /** @type {{digest: string, revision: number, expires: number} | undefined} the last state that was accepted or rejected */
  #applied; // undefined without a consumer
  #expires = Infinity; // of the values; see Update
  /** @type {Reporter | undefined} */
  #reporter;
  #cluster = ""; // that the values came from, if it is known
  /** @type {Set<Set<string>>} */
  #unseen = new Set(); // for each iterator of changes
  /** @type {Set<() => void>} */
  #waiting = new Set();
  /** @type {unknown} with which a node has rejected the watch */
  #error;
  /** @type {Promise<void> | undefined} */
  #consuming;
  #cache;
  #opener;

  /**
   * @private
   * @param {Nodes} nodes
   * @param {Layers} layers
   * @param {boolean} typed
   * @param {number} timeout
   * @param {Cache | undefined} cache
   * @param {Opener} opener
   * @param {boolean} merges false with apply, which would miss a good state if a bad one came right behind it
   */
  constructor(nodes, layers, typed, timeout, cache, opener, merges) {
    this.#nodes = nodes;
    this.#stream = new Stream(nodes, layers.patterns, { merges, maxSilence: cache?.saved && nodePatience });
    this.#layers = layers;
    this.#sum = new Digest(layers.patterns.length);
    this.#typed = typed;
    this.#timeout = timeout;
    this.#cache = cache;
    this.#opener = opener;
    this.#adopt(cache?.saved);
  }

  /**
   * Opens a mirror without a Client, and returns it when it is complete.
   * @param {string | string[] | Nodes} urls
   * @param {string | readonly string[]} [match]
   * @param {Omit<import("./nodes.js").Options, "cache"> & MirrorOptions} options a timeout of null waits forever
   */
  static async open(urls, match = ">", options = {}) {
    checkOptions(options, [...mirrorOptions, ...clientOptions]);
    const { timeout = 30_000, typed = false, wait = true, signal, report, name, cache: path, openSealed, ...rest } = options;
    const { apply = openSealed && (() => {}), ...others } = rest;
    const nodes = urls instanceof Nodes ? urls : new Nodes(urls, others);
    const layers = new Layers(match), cache = path === undefined ? undefined : new Cache(path, layers, nodes.urls);
    const opener = new Opener(layers, openSealed);
    if (cache) await cache.load();
    const mirror = new Mirror(nodes, layers, typed, timeout ?? Infinity, cache, opener, !apply);
    if (apply || cache) mirror.#shown = { values: new Map(), revision: 0, cluster: "" };
    mirror.#warnsOfSealed = !apply;
    if (report !== undefined) mirror.#reporter = new Reporter(nodes, report, name, layers.patterns);
    if (cache && !wait) cache.outage = "not waiting for a node";
    if (apply || report || cache) mirror.#consuming = mirror.#consume(apply, wait ? mirror.#timeout : 0);
    mirror.#stream.persistent ||= !wait;
    mirror.#run();
    try {
      const deadline = performance.now() + mirror.#timeout;
      await mirror.#until(() => !cache?.isPending || mirror.#error, Infinity, signal);
      if (!await mirror.#until(() => mirror.#stream.persistent || mirror.#error, deadline - performance.now(), signal)) {
        throw new Unavailable(`${layers} is not complete after ${timeout} ms: ${mirror.stale}`);
      }
      if (mirror.#error) throw mirror.#error;
      if (wait) await mirror.#until(() => cache && mirror.#accepted || mirror.#consumed(0), Infinity, signal);
      if (wait && cache) await waitAtMost(saveTimeout, cache.file.flush());
    } catch (error) {
      mirror.close();
      throw error;
    }
    return mirror;
  }

  /** Why the mirror may be out of date, or apply has rejected the newest state. It is "" otherwise. */
  get stale() {
    const isBehind = this.#applied && this.#applied.digest !== this.#digest && performance.now() > this.#applied.expires;
    const isArriving = this.#shown && !this.#shown.digest;
    const problem = this.#stream.stale || this.#rejection || (isBehind ? slowApply : isArriving ? arriving : "");
    return this.#cache && !this.#stream.closed ? this.#cache.explain(problem) : problem;
  }

  /**
   * Returns a value, or undefined if there is no such key. U+FFFD replaces bytes that are not UTF-8.
   * @param {string} key
   */
  get(key) {
    const entry = this.#layers.find(this.#visible, key);
    return entry && decode(entry.stored, this.#typed, entry.type);
  }

  /**
   * Returns a value as it is stored, or undefined if there is no such key.
   * @param {string} key
   */
  bytes(key) {
    const entry = this.#layers.find(this.#visible, key);
    return entry && toBytes(entry.stored).slice();
  }

  /**
   * Returns the type of a value, or undefined if it has none or there is no such key.
   * @param {string} key
   */
  typeOf(key) {
    return this.#layers.find(this.#visible, key)?.type;
  }

  /**
   * Returns the key that provides a name, such as shop.db.port for db.port, or else the name.
   * @param {string} name
   */
  storedKey(name) {
    return this.#layers.storedKey(this.#visible, name);
  }

  /** Returns a snapshot of all keys and values. */
  state() {
    return this.#decode(this.#visible);
  }

  /**
   * Waits until the mirror is current and its reads include a revision. Throws Rejected if apply has rejected that state,
   * and Unavailable after the timeout, which is the client's by default.
   * @param {number} revision
   * @param {{timeout?: number, signal?: AbortSignal}} options
   */
  async wait(revision = 0, options = {}) {
    const { timeout = this.#timeout, signal } = checkOptions(options, ["timeout", "signal"]);
    checkRevision(revision);
    const deadline = performance.now() + timeout;
    const reached = () => this.#consumed(revision) && this.#revision >= revision && !this.#stream.stale;
    for (let pause = firstRefresh; ; pause *= 2) {
      if (await this.#until(reached, Math.min(pause, deadline - performance.now()), signal)) {
        if (!this.#rejection || this.#hasAccepted(revision)) return;
        throw new Rejected(`the mirror of ${this.#layers} keeps its earlier state: ${this.#rejection}`);
      }
      if (this.#stream.closed || !(deadline - performance.now() > 1)) break;
      if (this.#revision < revision) this.#stream.refresh();
    }
    const reason = this.stale || `it is at revision ${this.revision}`;
    throw new Unavailable(`the mirror of ${this.#layers} has not reached revision ${revision}: ${reason}`);
  }

  /**
   * Yields all keys, and then those that have changed or were deleted since, until the mirror is closed. A slow loop
   * receives the changes of several revisions together.
   * @param {{signal?: AbortSignal}} options the signal ends the iteration with its reason, and leaves the mirror open
   * @returns {AsyncGenerator<Set<string>, void, unknown>}
   */
  changes(options = {}) {
    const { signal } = checkOptions(options, ["signal"]);
    const loop = { left: false };
    const iterator = this.#changes(loop, signal), finish = iterator.return.bind(iterator);
    iterator.return = value => { // a generator's own return would wait for a pending next
      loop.left = true;
      this.#wake();
      return finish(value);
    };
    return iterator;
  }

  /**
   * Disconnects, which lets Node.js exit. The values remain readable. Resolves when the report is deleted and the cache
   * file is saved.
   */
  async close() {
    this.#stream.close();
    this.#wake();
    await Promise.all([this.#reporter?.close(), this.#cache && this.#closeCache(this.#cache)]);
  }

  /** @param {Cache} cache */
  async #closeCache(cache) {
    cache.warnIfForeign();
    await waitAtMost(saveTimeout, Promise.all([cache.file.close(), this.#consuming])); // apply may be about to accept a state
    await waitAtMost(saveTimeout, cache.file.close());
  }

  /**
   * @param {{left: boolean}} loop
   * @param {AbortSignal} [signal]
   */
  async *#changes(loop, signal) {
    /** @type {(ready: () => unknown) => Promise<boolean>} */
    const until = async ready => await this.#until(() => loop.left || ready(), Infinity, signal) && !loop.left;
    if (!await until(() => this.revision)) return;
    const unseen = new Set(this.#layers.merge(this.#visible).keys());
    this.#unseen.add(unseen);
    try {
      do {
        const keys = new Set(unseen);
        unseen.clear();
        yield keys;
        await sleep(0); // lets other tasks run, and more changes arrive; see TestBusyLoop
      } while (await until(() => unseen.size));
    } finally {
      this.#unseen.delete(unseen);
    }
  }

  get #visible() {
    return this.#shown?.values ?? this.#values;
  }

  /** @param {Map<string, Value>} values */
  #decode(values) {
    return this.#layers.decode(values, this.#typed);
  }

  get #digest() {
    return String(this.#sum);
  }

  /**
   * Reports whether the application is done with a revision that the mirror has reached.
   * @param {number} revision
   */
  #consumed(revision) {
    return !this.#applied || this.#applied.digest === this.#digest || this.#applied.revision >= Math.max(revision, 1);
  }

  /**
   * Reports whether reads include a revision. Those of a file or a replaced store prove nothing.
   * @param {number} revision
   */
  #hasAccepted(revision) {
    if (!this.#shown?.digest || this.#shown.cluster !== this.#cluster) return false;
    return revision > 0 && revision <= this.revision && this.revision <= this.#revision;
  }

  /**
   * Passes the newest state to the application, and only then reports it, so a report is never ahead.
   * @param {MirrorOptions["apply"]} apply
   * @param {number} timeout after which the mirror falls back on the cache file at the latest
   */
  async #consume(apply, timeout) {
    this.#applied = { digest: "", revision: 0, expires: Infinity };
    const cache = this.#cache;
    let previous = cache && await this.#awaitCluster(cache, apply, timeout);
    /** @type {Rejection | undefined} */
    let rejection;
    let retryAt = Infinity, pause = firstRetry;
    for (;;) {
      await this.#until(() => this.#loaded && this.#applied?.digest !== this.#digest, retryAt - performance.now());
      if (this.#stream.closed) return;
      const digest = this.#digest, revision = this.#revision, expires = this.#expires;
      const values = new Map(apply || cache ? this.#values : []), change = this.#lastChange || revision;
      this.#offered = { revision, cluster: this.#cluster, digest };
      const state = { ...this.#offered, values, confirmed: cache?.confirmed };
      const opened = apply ? await this.#opener.open(values) : values;
      if (apply && this.#stream.closed) return;
      // A put of the same value, or to an overridden key, changes only the digest.
      const isNew = !previous || this.#differences(previous, opened).length > 0;
      const addsKeys = values.size > (previous?.size ?? 0);
      previous = opened;
      if (apply && (isNew || performance.now() >= retryAt)) {
        this.#reporter?.applying(addsKeys);
        const earlier = isNew ? undefined : rejection;
        rejection = await this.#call(apply, opened);
        this.#logOutcome(change, rejection, earlier);
        pause = isNew ? firstRetry : Math.min(2 * pause, maxRetry);
        retryAt = rejection === undefined ? Infinity : performance.now() + pause;
      }
      this.#rejection = rejection === undefined ? "" : `revision ${change} was rejected: ${rejection.reason}`;
      if (cache) {
        if (rejection === undefined) cache.accept(state, "");
        if (this.#stream.closed) return;
        if (rejection !== undefined) await this.#fallBack(cache, apply, `revision ${change} was rejected`);
      }
      if (this.#shown && !rejection) this.#show({ ...this.#offered, values: opened });
      this.#accepted ||= !rejection;
      this.#reporter?.send(digest, rejection === undefined ? revision : change, rejection?.reason);
      this.#applied = { digest, revision, expires };
      this.#wake();
      await sleep(0); // lets more changes arrive
    }
  }

  /**
   * Falls back on the cache file unless a node sends the keys in time. Returns the file's if they are applied.
   * @param {Cache} cache
   * @param {MirrorOptions["apply"]} apply
   * @param {number} timeout
   */
  async #awaitCluster(cache, apply, timeout) {
    const started = performance.now(), responded = () => this.#loaded || this.#error;
    for (let retryAt = 0, pause = firstRetry; (cache.saved || cache.foreign) && !responded() && !this.#stream.closed;) {
      const due = Math.max(retryAt, Math.min(Math.max(started, this.#stream.lastReceived) + patience, started + timeout));
      if (performance.now() < due) {
        await this.#until(responded, due - performance.now());
      } else if (await this.#fallBack(cache, apply, cache.outage)) {
        return this.#visible;
      } else {
        retryAt = performance.now() + pause;
        pause = Math.min(2 * pause, maxRetry);
      }
    }
  }

  /**
   * Passes the cache file's state to the application, and shows it. Returns true if it is accepted.
   * @param {Cache} cache
   * @param {MirrorOptions["apply"]} apply
   * @param {string} reason
   */
  async #fallBack(cache, apply, reason) {
    cache.warnIfForeign();
    const { saved } = cache;
    if (!saved) return false;
    this.#warnIfSealed(saved.values);
    const opened = apply ? await this.#opener.open(saved.values) : saved.values;
    const rejection = apply && await this.#call(apply, opened);
    if (rejection) {
      cache.reject(rejection.logged);
    } else {
      cache.accept(saved, reason);
      this.#accepted = true;
      this.#show({ ...saved, values: opened });
      this.#stream.persistent = true;
    }
    this.#wake();
    return !rejection;
  }

  /** @param {Snapshot} state */
  #show(state) {
    if (this.#unseen.size > 0) {
      for (const key of this.#differences(this.#visible, state.values)) this.#unseen.forEach(keys => keys.add(key));
    }
    this.#shown = state;
    this.revision = state.revision;
  }

  /** @param {Snapshot | undefined} saved */
  #adopt(saved) {
    if (!saved) return;
    this.#values = new Map(saved.values);
    this.#sum = new Digest(this.#layers.patterns.length);
    this.#values.forEach(value => this.#sum.add(value));
    this.#revision = saved.revision;
    this.#cluster = saved.cluster;
  }

  /**
   * Passes the state that was last opened to the application, unless some of it is still sealed.
   * @param {NonNullable<MirrorOptions["apply"]>} apply
   * @param {Map<string, Value>} values
   * @returns {Promise<Rejection | undefined>}
   */
  async #call(apply, values) {
    if (this.#opener.failure) return this.#opener.failure;
    try {
      await apply(this.#decode(values));
    } catch (error) {
      const accepted = this.#accepted ? this.#visible : new Map();
      const keys = [...new Set([...accepted.keys(), ...values.keys()])];
      return this.#opener.explain(error, keys.filter(key => !sameContent(accepted.get(key), values.get(key))));
    }
  }

  /**
   * Logs what has changed since an earlier attempt with the same state.
   * @param {number} revision
   * @param {Rejection | undefined} rejection
   * @param {Rejection | undefined} earlier
   */
  #logOutcome(revision, rejection, earlier) {
    const subject = `revision ${revision} of ${this.#layers}`;
    if (rejection && rejection.logged !== earlier?.logged) {
      console.warn(`rejected ${subject}: ${rejection.logged}${rejection.stack ? `\n${rejection.stack}` : ""}`);
    } else if (earlier && !rejection) {
      console.warn(`applied ${subject} after a retry`);
    }
  }

  async #run() {
    while (!this.#stream.closed && !this.#error) {
      const isFirst = !this.#loaded;
      await this.#stream.step(update => this.#apply(update)).catch(error => (this.#error = error));
      if (isFirst && this.#loaded) {
        for (const pattern of this.#layers.emptyLayers(this.#values)) {
          console.warn(`no key matches the layer "${pattern}"; check its spelling if it should have keys`);
        }
        await this.#warnIfPrefix();
      }
      this.#wake();
    }
  }

  async #warnIfPrefix() {
    const [match] = this.#layers.patterns;
    if (this.#values.size === 0 && match.endsWith("/")) {
      const hint = "only dots separate tokens, so name keys like app.color, and match them with 'app.>'";
      console.warn(`no key matches "${match}"; ${hint}`);
      return;
    }
    if (this.#values.size > 0 || match.split(".").some(token => ["*", ">"].includes(token))) return;
    const below = `${match}.>`, path = `/v1/tree?${new URLSearchParams({ match: below, limit: "1" })}`;
    const limits = { timeout: nodePatience, maxSilence: nodePatience };
    const keys = this.#nodes.request(path, {}, limits, body => JSON.parse(new TextDecoder().decode(body)).keys);
    if (!await keys.catch(() => 0)) return; // the user may not be allowed to look
    console.warn(`no key is named "${match}", but there are keys under it; to mirror those, use the pattern "${below}"`);
  }

  /**
   * Warns once per mirror, because the application may mistake the ciphertext for a password.
   * @param {Map<string, Value | undefined>} values
   */
  #warnIfSealed(values) {
    values.forEach((entry, key) => {
      if (!this.#warnsOfSealed || !entry || !holdsSealed(entry.stored)) return;
      this.#warnsOfSealed = false;
      console.warn(
        `${subjectForm(key)} is sealed, so the mirror holds its ciphertext; pass openSealed, ` +
        "or read it through watchcast run or watchcast sync with --identity",
      );
    });
  }

  #wake() {
    for (const check of this.#waiting) check();
  }

  /**
   * Waits for a condition on the state. Resolves to false after the timeout, or if the mirror is closed.
   * @param {() => unknown} ready
   * @param {number} timeout
   * @param {AbortSignal | null} [signal]
   * @returns {Promise<boolean>}
   */
  #until(ready, timeout = Infinity, signal = null) {
    return new Promise((resolve, reject) => {
      const finish = () => {
        clearTimeout(timer);
        this.#waiting.delete(check);
        signal?.removeEventListener("abort", finish);
        if (signal?.aborted) reject(signal.reason);
        else resolve(!this.#stream.closed && Boolean(ready()));
      };
      const check = () => {
        if (signal?.aborted || this.#stream.closed || ready()) finish();
      };
      const timer = timeout <= maxDelay ? setTimeout(finish, Math.max(0, timeout)) : undefined;
      this.#waiting.add(check);
      signal?.addEventListener("abort", finish);
      check();
    });
  }

  /** @param {import("./stream.js").Update} update */
  #apply(update) {
    const cache = this.#cache;
    if (cache?.foreign) this.#adopt(cache.identify(update.cluster));
    const hadKeys = this.#values.size > 0, isLater = update.cluster === this.#cluster && update.revision >= this.#revision;
    const isUseless = cache && !this.#accepted && cache.failures >= minAttempts;
    if (update.stale && this.#revision && !isLater && !isUseless) {
      if (cache) cache.outage = "no node has the current keys";
      throw new Error(update.stale);
    }
    const changes = this.#parse(update.changes);
    this.#warnIfSealed(changes);
    if (update.complete) {
      const missing = [...this.#values.keys()].filter(key => !changes.has(key));
      this.#admit(update, missing.length);
      for (const key of missing) changes.set(key, undefined);
    }
    if (this.#applied) {
      const wasCurrent = this.#applied.digest === this.#digest && !update.complete;
      this.#applied.expires = wasCurrent ? update.expires : Math.min(this.#applied.expires, update.expires);
    }
    this.#expires = update.expires;
    // No event names the revisions of other keys.
    if (update.changes.length > 0 && !update.complete) this.#extend(update.changes[0].revision - 1);
    const isFollowed = !this.#shown && this.#unseen.size > 0;
    const isLossy = isFollowed && changes.size < update.changes.length; // a key may have changed back
    for (const step of isLossy ? byRevision(update.changes).map(batch => this.#parse(batch)) : [changes]) {
      this.#commit(step, isFollowed);
    }
    if (this.#applied && update.revision < this.#revision) this.#applied.revision = 0; // another cluster's
    if (cache && update.complete && !update.stale) cache.confirmed = Date.now();
    if (hadKeys && this.#values.size === 0 && performance.now() - this.#emptied >= emptyLogInterval) {
      this.#emptied = performance.now();
      console.warn(`no keys match "${this.#layers}" any more`);
    }
    const earlier = isLater && !update.reset ? this.#lastChange : 0;
    this.#lastChange = update.changes.reduce((last, { revision }) => Math.max(last, revision), earlier);
    this.#loaded = true;
    this.#revision = update.revision;
    this.#cluster = update.cluster;
    this.#extend(update.revision);
  }

  /**
   * @param {Map<string, Value | undefined>} changes
   * @param {boolean} announces
   */
  #commit(changes, announces) {
    const layers = this.#layers, affected = announces ? layers.affected(this.#values, changes) : [];
    const before = affected.map(name => ({ name, value: layers.find(this.#values, name) }));
    changes.forEach((entry, key) => { // unlike for-of, this is fast before the code is optimized
      const old = this.#values.get(key);
      if (old) this.#sum.add(old, -1);
      if (entry) this.#sum.add(entry);
      if (entry) this.#values.set(key, entry);
      else this.#values.delete(key);
    });
    for (const { name, value } of before) {
      if (!sameContent(value, layers.find(this.#values, name))) this.#unseen.forEach(keys => keys.add(name));
    }
  }

  /**
   * Notes that the store has the mirror's values at a revision, and so any state that equals them.
   * @param {number} revision
   */
  #extend(revision) {
    if (this.#shown) {
      const digest = this.#digest;
      for (const state of [this.#shown, this.#offered]) {
        if (state.digest === digest) Object.assign(state, { revision, cluster: this.#cluster });
      }
    }
    this.revision = this.#shown?.revision ?? revision;
  }

  /** @param {import("./stream.js").Change[]} changes */
  #parse(changes) {
    /** @type {Map<string, Value | undefined>} */
    const parsed = new Map();
    const hasLayers = this.#layers.patterns.length > 1, hasConsumer = Boolean(this.#applied);
    changes.forEach(change => {
      const stored = storedOf(change), { revision } = change, layer = hasLayers ? this.#layers.layerOf(change.key) : 0;
      const crc = hasConsumer ? checksum(change) : 0;
      parsed.set(keyOf(change), stored === undefined ? undefined : withForm({ stored, revision, layer, checksum: crc }, change));
    });
    return parsed;
  }

  /**
   * Returns the names whose values or forms differ.
   * @param {Map<string, Value>} older
   * @param {Map<string, Value>} newer
   */
  #differences(older, newer) {
    const a = this.#layers.merge(older), b = this.#layers.merge(newer);
    const added = [...b.keys()].filter(name => !a.has(name));
    return [...a.keys()].filter(name => !sameContent(a.get(name), b.get(name))).concat(added);
  }

  /**
   * Throws if a state is another cluster's, and lacks more of the mirror's keys than it has.
   * @param {import("./stream.js").Update} state
   * @param {number} missing
   */
  #admit(state, missing) {
    const isRefused = !["", state.cluster].includes(this.#cluster) && missing > state.changes.length;
    if (this.#cache) this.#cache.file.disputed = isRefused;
    if (!isRefused) return;
    if (this.#cache) this.#cache.outage = anotherCluster;
    // Otherwise a rollout would not know of this process.
    if (!this.#loaded) this.#reporter?.send(this.#digest, state.revision, anotherCluster);
    throw new Error(anotherCluster);
  }
}

/** @param {import("./stream.js").Change[]} changes */
function byRevision(changes) {
  const starts = [...changes.keys()].filter(i => changes[i].revision !== changes[i - 1]?.revision);
  return starts.map((start, i) => changes.slice(start, starts[i + 1]));
}
