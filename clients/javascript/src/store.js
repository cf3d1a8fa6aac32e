// Reads and writes.

import { decode, encode, keyOf, parseDuration, pathForm, storedOf, subjectForm, toBase64, toBytes } from "./encoding.js";
import { Gone, NotFound } from "./errors.js";

/**
 * @typedef {object} Entry
 * @property {string} key
 * @property {any} value
 * @property {Uint8Array} bytes the value as it is stored
 * @property {number} revision
 * @property {number} [ttl] the time until the key expires
 */

/**
 * A change in the history of a key.
 * @typedef {object} Version
 * @property {"put" | "delete" | "purge" | "ttl"} op
 * @property {any} value undefined unless op is "put"
 * @property {Uint8Array} [bytes]
 * @property {number} revision
 * @property {Date} [time]
 * @property {string} author
 * @property {boolean} verified a node authenticated the author; otherwise it is only the client's claim
 */

/**
 * A renewal restarts the TTL without an event or a new revision. A check is a condition that changes nothing.
 * @typedef {{op: "put", key: string, value: unknown, ttl?: number, ifRevision?: number}
 *   | {op: "delete", key: string, ifRevision?: number}
 *   | {op: "renew", key: string, ttl: number, ifRevision?: number}
 *   | {op: "check", key: string, ifRevision: number}} Operation
 */

/** How long a node may be silent before a request moves to the next. */
export const defaultPatience = 2000;

/**
 * The keys of a cluster.
 *
 * A read sees every write that was acknowledged before it. A write returns its revision, and is applied at most once
 * however often it is retried. With ifRevision it throws Conflict unless the key is at that revision; 0 means that the
 * key must not exist. Pass requestId to retry a write yourself after UnknownOutcome, within five minutes.
 */
export class Store {
  #nodes;
  #typed;
  #limits;

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {boolean} typed
   * @param {import("./nodes.js").Limits} limits
   */
  constructor(nodes, typed, limits) {
    this.#nodes = nodes;
    this.#typed = typed;
    this.#limits = limits;
  }

  /**
   * Returns a key, now or as it was at a revision, or throws NotFound.
   * @param {string} key
   * @param {{revision?: number}} options
   * @returns {Promise<Entry>}
   */
  async get(key, { revision: at, ...unknown } = {}) {
    rejectUnknown(unknown);
    const query = at === undefined ? "" : `?rev=${checkRevision(at)}`;
    const { headers, body } = await this.#nodes.request(`/v1/kv/${pathForm(key)}${query}`, {}, this.#limits);
    const revision = Number(headers.get("ETag")?.replace(/\D/g, ""));
    return { key, value: decode(body, this.#typed), bytes: body, revision, ttl: parseDuration(headers.get("Kv-Ttl")) };
  }

  /**
   * Returns the versions of a key, newest first. Throws NotFound if there are none, or Gone if none are kept.
   * @param {string} key
   * @returns {Promise<Version[]>}
   */
  async history(key) {
    const { body } = await this.#nodes.request(`/v1/history/${pathForm(key)}`, {}, this.#limits);
    const versions = [];
    for (const { op, revision, time, author = "", verified = false, ...rest } of parseLines(body)[0].versions) {
      let stored = storedOf(rest);
      try {
        if (op === "put") stored ??= (await this.get(key, { revision })).bytes; // the response omits large values
      } catch (error) {
        if (error instanceof Gone || error instanceof NotFound) break; // dropped since, and so are all older versions
        throw error;
      }
      const [value, bytes] = stored === undefined ? [] : [decode(stored, this.#typed), toBytes(stored)];
      versions.push({ op, value, bytes, revision, time: time && new Date(time), author, verified });
    }
    return versions;
  }

  /**
   * Returns the keys that match a pattern, in order, all read at one revision.
   * @returns {Promise<Entry[] & {revision: number}>}
   */
  async list(match = ">") {
    const { headers, body } = await this.#nodes.request(`/v1/kv?${new URLSearchParams({ match })}`, {}, this.#limits);
    const entries = parseLines(body).map(line => {
      const stored = storedOf(line) ?? "";
      const value = decode(stored, this.#typed);
      return { key: keyOf(line), value, bytes: toBytes(stored), revision: line.revision, ttl: parseDuration(line.ttl) };
    });
    return Object.assign(entries, { revision: Number(headers.get("Watch-Revision")) });
  }

  /**
   * Sets a key, which expires after ttl if there is one.
   * @param {string} key
   * @param {unknown} value
   * @param {{ttl?: number, ifRevision?: number, requestId?: string}} options
   */
  async put(key, value, { ttl, ...options } = {}) {
    const query = ttl === undefined ? "" : `?ttl=${ttl}ms`;
    return this.#write("PUT", `/v1/kv/${pathForm(key)}${query}`, encode(value, this.#typed), options);
  }

  /**
   * Sets a key if it is still at a revision.
   * @param {string} key
   * @param {number} revision
   * @param {unknown} value
   * @param {{ttl?: number}} options
   */
  async compareAndSet(key, revision, value, options = {}) {
    return this.put(key, value, { ...options, ifRevision: checkRevision(revision) });
  }

  /**
   * Deletes a key, or throws NotFound. With purge it also drops the history.
   * @param {string} key
   * @param {{ifRevision?: number, purge?: boolean, requestId?: string}} options
   */
  async delete(key, { purge, ...options } = {}) {
    return this.#write("DELETE", `/v1/kv/${pathForm(key)}${purge ? "?purge" : ""}`, undefined, options);
  }

  /**
   * Applies up to 128 operations on different keys atomically.
   * @param {Operation[]} operations
   * @param {{requestId?: string}} options
   */
  async batch(operations, { requestId, ...unknown } = {}) {
    rejectUnknown(unknown);
    return this.#write("POST", "/v1/batch", JSON.stringify(operations.map(o => this.#fields(o))), { requestId });
  }

  /** @param {{op: string, key: string, value?: unknown, ttl?: number, ifRevision?: number}} operation */
  #fields({ op, key, value, ttl, ifRevision, ...unknown }) {
    rejectUnknown(unknown);
    const stored = op === "put" ? encode(value, this.#typed) : undefined;
    return {
      op,
      key: subjectForm(key),
      ...(stored instanceof Uint8Array ? { base64: toBase64(stored) } : { value: stored }),
      ttl: ttl === undefined ? undefined : `${ttl}ms`,
      if_rev: ifRevision === undefined ? undefined : checkRevision(ifRevision),
    };
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {string | Uint8Array | undefined} body
   * @param {{ifRevision?: number, requestId?: string}} options
   * @returns {Promise<number>}
   */
  async #write(method, path, body, { ifRevision, requestId = uniqueId(), ...unknown }) {
    rejectUnknown(unknown);
    if (!/^[!-~]+$/.test(requestId)) throw new TypeError(`the request ID is "${requestId}"; use printable ASCII`);
    /** @type {Record<string, string>} */
    const headers = { "Idempotency-Key": requestId };
    if (ifRevision === 0) headers["If-None-Match"] = "*";
    else if (ifRevision !== undefined) headers["If-Match"] = `"${checkRevision(ifRevision)}"`;
    const response = await this.#nodes.request(path, { method, headers, body }, this.#limits);
    return parseLines(response.body)[0].revision;
  }
}

export function uniqueId() { // crypto.randomUUID is missing on pages without TLS
  return Array.from(crypto.getRandomValues(new Uint8Array(12)), byte => byte.toString(16).padStart(2, "0")).join("");
}

/**
 * A misspelled option would otherwise drop a condition or a TTL silently.
 * @param {object} options
 */
export function rejectUnknown(options) {
  for (const name of Object.keys(options)) throw new TypeError(`there is no option "${name}" here; check its spelling`);
}

/** @param {number} revision */
function checkRevision(revision) {
  if (Number.isSafeInteger(revision) && revision >= 0) return revision;
  throw new TypeError(`the revision is ${revision}; pass the revision of an entry, or 0 for a new key`);
}

/** @param {Uint8Array} body */
function parseLines(body) {
  return new TextDecoder().decode(body).split("\n").filter(Boolean).map(line => JSON.parse(line));
}
