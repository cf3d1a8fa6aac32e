// Reports which state a mirror has applied, for watchcast rollout. docs/reference/protocol.md defines the format.

import { Backoff, ProblemLog, sleep, waitAtMost } from "./background.js";
import { subjectForm, toBytes } from "./encoding.js";
import { Store, defaultSilence, uniqueId } from "./store.js";

const ttl = 30_000;
const minInterval = 1000; // between writes, so that a burst of changes costs few; see TestReportsAreBounded
const renewInterval = 10_000;
const closeTimeout = 2000;
const maxName = 63, maxReason = 300; // characters
const noDigest = "0-ffffffff"; // matches no set of keys, because the sum of no keys is 0

const { process } = /** @type {any} */ (globalThis);

/** @type {string | undefined} Identifies this process in its reports. Some runtimes have no random numbers during an import. */
let processId;

/** Returns "" in a browser and before Node.js 20.16. An import of node:os would upset bundlers. */
export function hostName() {
  return /** @type {string} */ (process?.getBuiltinModule?.("node:os").hostname() ?? "");
}

/**
 * Identifies a write by a CRC-32.
 * @param {import("./stream.js").Change} change
 */
export function checksum({ key, revision, time = "" }) {
  let crc = -1;
  for (const byte of toBytes(`${key} ${revision} ${time}`)) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (-(crc & 1) & 0xedb88320);
  }
  return ~crc >>> 0;
}

/** Identifies a state by the number of keys in each layer, and the sum of their checksums. */
export class Digest {
  #layers;

  /** @param {number} layers */
  constructor(layers) {
    this.#layers = Array.from({ length: layers }, () => ({ count: 0, sum: 0 }));
  }

  /** @param {import("./layers.js").Value} value */
  add({ layer, checksum }, sign = 1) {
    const totals = this.#layers[layer];
    totals.count += sign;
    totals.sum = (totals.sum + sign * checksum) >>> 0;
  }

  toString() {
    return this.#layers.map(({ count, sum }) => `${count}-${sum.toString(16).padStart(8, "0")}`).join(" ");
  }
}

/** Keeps the newest report in a key with a TTL, until it is closed. */
export class Reporter {
  #nodes;
  #patterns;
  #name;
  #key;
  #newest = "";
  #busy = false; // apply has been called since the newest report
  /** @type {ReturnType<typeof setTimeout> | undefined} withdraws that report */
  #slow;
  #started = performance.now();
  #news = new AbortController();
  #closed = new AbortController();
  /** @type {Promise<void> | undefined} */
  #running;

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string} prefix
   * @param {string | undefined} name
   * @param {string[]} patterns
   */
  constructor(nodes, prefix, name, patterns) {
    const tokens = subjectForm(prefix).split(".");
    if (prefix.split(".").some(token => ["", "*", ">"].includes(token))) {
      throw new TypeError(`the report prefix is "${prefix}"; pass a key without wildcards, such as status.web`);
    }
    for (const match of patterns) {
      const pattern = match.split(".");
      const covers = pattern.slice(0, tokens.length).every((wanted, i) => [tokens[i], "*", ">"].includes(wanted));
      if (covers && (pattern.length > tokens.length || pattern.at(-1) === ">")) {
        throw new TypeError(`${match} matches the reports under ${prefix}, so each would cause another; use another prefix`);
      }
    }
    this.#nodes = nodes;
    this.#patterns = patterns;
    this.#name = truncate(name || hostName() || "javascript", maxName);
    const instance = process?.pid ? `${process.pid}-${uniqueId().slice(0, 4)}` : uniqueId().slice(0, 8);
    this.#key = `${prefix}.${this.#name.replace(/[^\w-]/gu, "-")}.${instance}`;
  }

  /**
   * @param {string} digest
   * @param {number} revision
   * @param {string | undefined} rejection
   */
  send(digest, revision, rejection) {
    if (this.#closed.signal.aborted) return;
    const verdict = rejection === undefined ? { state: "ok" } : { state: "failing", reason: truncate(rejection, maxReason) };
    const digests = Object.fromEntries(digest.split(" ").map((part, layer) => [this.#patterns[layer], part]));
    this.#newest = JSON.stringify({ name: this.#name, ...verdict, revision, digests });
    this.#busy = false;
    clearTimeout(this.#slow);
    this.#news.abort();
    this.#running ??= this.#run();
  }

  /**
   * Announces a call of apply, during which the store may return to the reported state. Unless another report follows,
   * this one is withdrawn: after a second if deleting the new keys would be enough, and otherwise at its renewal, which
   * would vouch for it after a restore.
   * @param {boolean} addsKeys
   */
  applying(addsKeys) {
    if (!this.#newest) return;
    this.#busy = true;
    if (addsKeys) this.#slow = setTimeout(() => this.#withdraw(), minInterval);
  }

  /** Resolves when the key is deleted, or left to expire. */
  async close() {
    this.#closed.abort();
    clearTimeout(this.#slow);
    this.#news.abort();
    await waitAtMost(3 * closeTimeout, this.#running); // an attempt in flight may last for renewInterval
  }

  /** Makes the newest report match no keys. */
  #withdraw() {
    const digests = Object.fromEntries(this.#patterns.map(pattern => [pattern, noDigest]));
    this.#newest = JSON.stringify({ ...JSON.parse(this.#newest), digests });
    this.#news.abort();
  }

  async #run() {
    const { signal } = this.#closed, key = this.#key;
    const backoff = new Backoff({ first: minInterval }), patience = { silence: 0 };
    const limits = { timeout: renewInterval, maxSilence: defaultSilence, signal, finish: true, backoff, patience };
    const store = new Store(this.#nodes, false, { ...limits, unordered: true });
    const log = new ProblemLog(`cannot write the report ${key}`, `the report ${key} is being written again`);
    let written = "", ifRevision = 0;
    // This fails if the key has expired, or a restore has replaced it with an older report.
    const renew = () => store.batch([{ op: "renew", key, ttl, ifRevision }]).then(() => true, () => false);
    while (!signal.aborted) {
      const isRenewal = !this.#news.signal.aborted;
      if (isRenewal && this.#busy && JSON.parse(this.#newest).state === "ok") this.#withdraw();
      this.#news = new AbortController();
      const report = this.#newest;
      try {
        if (report !== written || !await renew()) {
          written = "";
          const uptime = Math.max(1, Math.floor(performance.now() - this.#started));
          processId ??= uniqueId();
          const value = JSON.stringify({ ...JSON.parse(report), uptime_ms: uptime, process: processId });
          ifRevision = await store.put(key, value, { ttl });
          written = report;
        }
        log.recover();
        backoff.reset();
        await sleep(minInterval, signal);
        await sleep(renewInterval - minInterval - 2000 * Math.random(), this.#news.signal);
      } catch (/** @type {any} */ error) {
        if (!signal.aborted) log.fail(error.message, "failed");
        backoff.fail();
        await sleep(backoff.remaining, signal);
      }
    }
    const closing = new Store(this.#nodes, false, { timeout: closeTimeout, maxSilence: closeTimeout, unordered: true });
    await closing.delete(key).catch(() => {});
  }
}

/**
 * Keeps the first characters of a text, and replaces halves of surrogate pairs.
 * @param {string} text
 * @param {number} length
 */
function truncate(text, length) {
  return [...text.slice(0, 2 * length)].slice(0, length).join("").replace(/\p{Cs}/gu, "?");
}
