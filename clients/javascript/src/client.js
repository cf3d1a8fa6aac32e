// The entry point of the package.

import { toBinary } from "./encoding.js";
import { checkOptions } from "./errors.js";
import { Hold, Lock } from "./lease.js";
import { copyHeaders } from "./login.js";
import { Mirror, mirrorOptions } from "./mirror.js";
import { Nodes, clientOptions } from "./nodes.js";
import { hostName } from "./report.js";
import { Store, defaultSilence } from "./store.js";
import { encode } from "./values.js";
import { Watch } from "./watch.js";

const version = "0.23.0";
const maxTimeout = 240_000; // nodes deduplicate retries for five minutes
const defaultTTL = 15_000;

/** Reads, writes, watches, mirrors and locks keys. It connects on first use, and needs no closing. */
export class Client extends Store {
  #nodes;
  #typed;
  #timeout;

  /**
   * @param {string | string[]} [urls] of all nodes, for failover
   * @param {import("./nodes.js").Options} options
   */
  constructor(urls = "http://127.0.0.1:8080", options = {}) {
    const { timeout = 30_000, typed = false, author, ...others } = checkOptions(options, clientOptions);
    if (!(timeout && timeout > 0 && timeout <= maxTimeout)) {
      throw new RangeError(`the timeout is ${timeout} ms; pass more than 0 and at most ${maxTimeout}`);
    }
    const headers = copyHeaders(options.headers);
    const name = author === "" || headers.has("User-Agent") ? "" : clientName(author);
    if (name) headers.set("User-Agent", toBinary(name));
    const nodes = new Nodes(urls, { ...others, headers, author: author === undefined ? localAuthor() : author });
    super(nodes, typed, { timeout, maxSilence: defaultSilence });
    this.#nodes = nodes;
    this.#typed = typed;
    this.#timeout = timeout;
  }

  /**
   * Follows every change to the keys that match a pattern. Pass the result to for await, or await it first to know
   * that the watch has started.
   * @param {string} match
   * @param {import("./watch.js").WatchOptions} options
   * @returns {Promise<Watch> & AsyncIterable<import("./watch.js").WatchEvent>}
   */
  watch(match = ">", options = {}) {
    const opening = Watch.open(this.#nodes, match, options, { timeout: this.#timeout, typed: this.#typed });
    return Object.assign(opening, {
      // Not a generator, whose return would wait for a pending next.
      [Symbol.asyncIterator]: () => ({
        next: async () => (await opening).next(),
        return: async () => (await opening).return(),
        [Symbol.asyncIterator]() {
          return this;
        },
      }),
    });
  }

  /**
   * Returns a live copy of the keys that match a pattern, once it is complete. With a list of patterns, the keys lack their
   * prefixes, and a later pattern overrides an earlier one.
   * @param {string | readonly string[]} match
   * @param {import("./mirror.js").MirrorOptions} options
   */
  async mirror(match = ">", options = {}) {
    checkOptions(options, mirrorOptions);
    return Mirror.open(this.#nodes, match, { ...options, timeout: this.#timeout, typed: this.#typed });
  }

  /**
   * Puts a key and keeps it until it is released. If this process dies, the key expires after ttl.
   *
   * A key that is deleted or expires is put again, however long the cluster is down, full or rejects the user. If
   * another client overwrites it, the hold ends with Conflict. An existing key is replaced only if it has a TTL.
   * If a recovery brings back an earlier copy, the key is put again once that has expired.
   * @param {string} key
   * @param {unknown} value
   * @param {{ttl?: number, signal?: AbortSignal}} options the signal ends only the wait for the first put
   */
  async hold(key, value, options = {}) {
    const { ttl = defaultTTL, signal } = checkOptions(options, ["ttl", "signal"]);
    return Hold.start(this.#nodes, key, encode(value, this.#typed), { ttl, timeout: this.#timeout, signal });
  }

  /**
   * Waits for a lock, also through outages. Contenders acquire it in order of arrival. If this process dies, the lock
   * is free after ttl.
   * @param {string} name
   * @param {object} options
   * @param {number} [options.ttl]
   * @param {boolean} [options.wait] if false, tries once, and throws LockHeld or, if no node responds, Unavailable
   * @param {AbortSignal} [options.signal] ends the wait, for example AbortSignal.timeout(5000)
   * @param {unknown} [options.value] is stored in the contender's key, for example an address in an election
   */
  async lock(name, options = {}) {
    checkOptions(options, ["ttl", "wait", "signal", "value"]);
    const { ttl = defaultTTL, wait = true, signal, value = new Uint8Array() } = options;
    return Lock.acquire(this.#nodes, name, encode(value, this.#typed), { ttl, wait, signal });
  }
}

/**
 * Returns the name under which watchcast clients lists this process, or "" without a host name. That includes a browser,
 * where the header would need the permission of CORS.
 * @param {string} [author]
 */
function clientName(author) {
  try {
    if (!hostName()) return "";
  } catch {
    return ""; // a sandbox may hide it
  }
  const { process } = /** @type {any} */ (globalThis);
  const evaluates = process.execArgv?.some((/** @type {string} */ flag) => /^(-e|-p|--eval|--print)/.test(flag));
  const script = evaluates ? "" : process.argv?.[1]?.split(/[/\\]/).pop(); // after -e, it is an argument, and may be a secret
  return `${author || script || "node"} on ${hostName()} (${version})`.replace(/\p{C}/gu, "");
}

/** Returns login@host, or "" in a browser and before Node.js 20.16. */
function localAuthor() {
  const { process } = /** @type {any} */ (globalThis);
  const host = hostName();
  const parts = host ? [process.env.USER ?? process.env.USERNAME, host] : [];
  return parts.filter(Boolean).join("@").replace(/\p{C}/gu, "").slice(0, 100);
}
