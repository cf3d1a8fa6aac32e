// The stream of changes that mirrors and locks follow.

import { keyOf, storedOf } from "./encoding.js";
import { describe } from "./errors.js";
import { Attempt, jitter, sleep } from "./nodes.js";

const silence = 20_000; // how long a stream may be silent, unless the node specifies another time
const firstPause = 100, longestPause = 5000; // between attempts to connect

/**
 * Leads from one state of the store to a later one.
 * @typedef {object} Update
 * @property {Map<string, import("./encoding.js").Stored | undefined>} changes undefined for a deleted key
 * @property {boolean} complete the changes are the whole state, and replace what came before
 * @property {number} revision
 * @property {string} cluster
 * @property {string} stale why the node itself may be out of date
 */

/** Follows the keys that match a pattern, and resumes at the next node when one fails. */
export class Watch {
  #nodes;
  #path;
  #patience;
  #position = ""; // id of the last event; without one the node sends all values
  #url = "";
  /** @type {Attempt | undefined} */
  #attempt;
  #closed = new AbortController();

  /**
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string} match
   */
  constructor(nodes, match, patience = 5000) {
    this.#nodes = nodes;
    this.#path = `/v1/watch?${new URLSearchParams({ match, initial: "true" })}`;
    this.#patience = patience;
  }

  /**
   * Calls apply for each update until the watch is closed, and warn whenever updates may be missing. If a node rejects
   * the watch before the first update, this throws. After that it keeps trying.
   * @param {(update: Update) => void} apply may throw to reject an update and try another node
   * @param {(reason: string) => void} warn
   */
  async run(apply, warn) {
    const { signal } = this.#closed;
    let established = false;
    for (let failures = 0; !signal.aborted; failures++) {
      const url = this.#url = this.#nodes.current;
      const attempt = this.#attempt = new Attempt(Math.min(this.#patience * 2 ** failures, silence), signal);
      let reason = `${url}: the node closed the watch`;
      try {
        const request = this.#position ? { headers: { "Last-Event-ID": this.#position } } : {};
        const response = await this.#nodes.send(url, this.#path, request, attempt);
        attempt.patience = 1000 * Number(response.headers.get("Watch-Silence")) || silence;
        for await (const update of this.#updates(attempt.read(response), warn)) {
          if (signal.aborted) return;
          apply(update);
          established = true;
          this.#position = `${update.revision}-${update.cluster}`;
          if (!update.stale) failures = 0;
          else if (this.#nodes.urls.length > 1) throw new Error(update.stale);
        }
      } catch (/** @type {any} */ error) {
        if (!established && error.status >= 400 && error.status < 500 && error.status !== 429) throw error;
        reason = describe(url, error);
      } finally {
        attempt.end();
      }
      if (signal.aborted) return;
      this.#nodes.leave(url);
      warn(reason);
      await sleep(jitter(Math.min(firstPause * 2 ** failures, longestPause)), signal);
    }
  }

  /** Leaves a node that requests have left, which is quicker than waiting for the stream to fall silent. */
  followRequests() {
    if (this.#url !== this.#nodes.current) this.#attempt?.end();
  }

  close() {
    this.#closed.abort();
  }

  /**
   * Collects events up to each id, which a node sends only when a revision is complete.
   * @param {AsyncIterable<Uint8Array>} chunks
   * @param {(reason: string) => void} warn
   * @returns {AsyncGenerator<Update>}
   */
  async *#updates(chunks, warn) {
    let changes = new Map();
    let complete = !this.#position;
    let stale = "";
    for await (const { event, data, id } of events(chunks)) {
      if (event === "lost") {
        this.#position = "";
        throw new Error("changes were lost because this client was too slow");
      }
      if (event === "reset") {
        this.#position = "";
        changes = new Map();
        complete = true;
        warn("the state was replaced, and the new one is not complete yet");
      } else if (event === "stale") {
        stale = JSON.parse(data).error;
      } else if (event === "fresh") {
        stale = "";
      } else if (!event && data) {
        const change = JSON.parse(data);
        changes.set(keyOf(change), storedOf(change));
      }
      if (id) {
        const [revision, cluster] = id.split("-");
        yield { changes, complete, revision: Number(revision), cluster, stale };
        changes = new Map();
        complete = false;
      }
    }
  }
}

/**
 * Yields the fields of each server-sent event.
 * @param {AsyncIterable<Uint8Array>} chunks
 */
async function* events(chunks) {
  const decoder = new TextDecoder();
  let rest = "";
  /** @type {Record<string, string>} */
  let event = {};
  for await (const chunk of chunks) {
    const lines = decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    for (const line of lines) {
      if (line === "") {
        yield event;
        event = {};
      } else {
        const colon = line.indexOf(": ");
        event[line.slice(0, colon)] = line.slice(colon + 2);
      }
    }
  }
}
