// The stream of revisions that watches, mirrors and locks follow.

import { Backoff, StreamLog, sleep } from "./background.js";
import { describe, isFromProxy, isOutage, redact } from "./errors.js";
import { Attempt } from "./nodes.js";
import { afterPoll } from "./pace.js";

const searchSilence = 2000; // how long a reset waits for each of the other nodes
const defaultSilence = 20_000; // how long a stream may be silent, unless the node specifies another time
const firstPause = 200; // before reconnecting
const stable = 5000; // how long a connection must last for the pauses to start over, and how long a stale one is kept
const lastingFailures = 5; // in a row, whose pauses add up to more than an election takes
const refreshInterval = 2000; // a node reports its revision within a second of a reconnect
const maxLinger = 1000;
const maxDrain = 1000; // for reads of data that has already arrived; a busy process may always find more
const lateTimeout = 1000; // a timeout that is this late shows that the process was not running
const longRead = 1000; // a read that takes this long has not found its data waiting
const frozen = "this process was frozen, and is catching up";
export const arriving = "values are still arriving";
export const late = "this process is too far behind the node";

/**
 * @typedef {{op: "put" | "delete" | "expire", key: string, value?: string, base64?: string, revision: number, time?: string,
 *   type?: import("./values.js").Type, spelling?: string, blank?: boolean, prev_value?: string, prev_base64?: string,
 *   prev_purged?: boolean}} Change
 */

/**
 * Leads from one state of the store to a later one.
 * @typedef {object} Update
 * @property {Change[]} changes as the node sent them
 * @property {boolean} complete the changes are the whole state, and replace what came before
 * @property {boolean} reset changes before this update are missing
 * @property {number} revision
 * @property {string} cluster "" for a reset that is not followed by the current values, which has no position
 * @property {string} stale why the node itself may be out of date
 * @property {number} expires when a consumer that has come no further than this update is too far behind, as performance.now()
 */

/**
 * @typedef {object} Connection
 * @property {import("./nodes.js").Node} node
 * @property {Attempt} attempt
 * @property {NodeClock} clock
 * @property {AsyncGenerator<Update | undefined>} [updates]
 * @property {() => number} overdue how much longer the reader has waited for data than the node allows
 * @property {boolean} [thawed] a read should have timed out, so its data may be as old
 * @property {number} linger how long reads may then wait in total
 * @property {number} [staleSince]
 * @property {boolean} [interrupted]
 */

/** The client was too slow or frozen, which is not the node's fault. */
class FellBehind extends Error {}

/** The node has been stale for a while, and a load balancer may know a healthy one. */
class StillStale extends Error {}

/** The node cannot continue from the stream's position, but another one may. */
class ChangesGone extends Error {}

/**
 * Converts the times in one connection's stream, which count from its request, to those of performance.now().
 *
 * The request was sent before the node started to count, so a result errs on the early side. It errs more if the node's
 * clock is slow or has stood still. That looks like a backlog, except that a backlog grows or shrinks, or keeps the
 * reader busy. Only a new connection can tell for sure.
 */
class NodeClock {
  #origin = performance.now();
  #steadySince = this.#origin;
  #delay = 0; // of the times since then
  waited = 0; // how long reads have taken since then

  /** @param {number} elapsed */
  convert(elapsed) {
    this.#origin = Math.min(this.#origin, performance.now() - elapsed); // the node's clock may be fast
    return this.#origin + elapsed;
  }

  /**
   * Notes a converted time. Reports whether times have been steadily late by the limit, for as long.
   * @param {number} caughtUp
   * @param {number} limit
   */
  isSuspect(caughtUp, limit) {
    const now = performance.now(), delay = now - caughtUp;
    if (delay < limit || Math.abs(delay - this.#delay) > limit / 20) {
      this.#steadySince = now;
      this.#delay = delay;
      this.waited = 0;
    }
    const steady = now - this.#steadySince;
    return steady >= limit && this.waited >= steady / 10;
  }
}

/**
 * Follows the keys that match some patterns, and resumes at the next node when one fails. One caller drives it with step.
 *
 * A node notes in the stream when it had nothing more to send. The stream is stale once the last such time that it has
 * read is older than the node's Watch-Silence, wherever the backlog is. Without those times, only silence counts.
 */
export class Stream {
  /** Keep trying if a node rejects the watch. The first update sets it. */
  persistent = false;
  /** Why changes may be missing as of the last step, or "". */
  problem;
  /** The node may still be sending changes that preceded the connection. */
  replaying = false;
  /** That of the last update. */
  expires = Infinity;

  #nodes;
  #path;
  #initial;
  #position; // ID of the last update; without one the node starts from its current state
  #everyChange;
  #merges;
  #maxSilence;
  #log;
  #backoff = new Backoff({ first: firstPause });
  #closed = new AbortController();
  /** @type {Connection | undefined} */
  #connection;
  #failures = 0; // since the stream was last current
  #freshUntil = 0;
  #servedSince = Infinity;
  #nextRefresh = 0;
  #clusters = new Set([""]); // of all updates, even if they were rejected
  #reset = false; // the next complete update follows a gap
  /** @type {import("./nodes.js").Node[] | undefined} once a node has sent a reset at this position */
  #untried;
  #searchSilence; // a frozen node must leave time for the rest of the search

  /**
   * Unless everyChange is set, a stream that has fallen behind skips to the current values.
   *
   * With it, the stream accepts a reset only after it has tried every node, because one that is new, has crashed or has
   * installed a snapshot may lack changes that the others hold. timeout is how long its caller waits for the first update.
   *
   * With merges, revisions that arrive together share an update.
   * @param {import("./nodes.js").Nodes} nodes
   * @param {string[]} patterns
   */
  constructor(nodes, patterns, {
    initial = true, position = "", everyChange = false, prev = false, maxSilence = 5000, quiet = false, timeout = Infinity,
    merges = false,
  } = {}) {
    this.#nodes = nodes;
    this.#path = `/v1/watch?${new URLSearchParams(patterns.map(match => ["match", match]))}${initial ? "&initial=true" : ""}`;
    if (prev) this.#path += "&prev=true";
    this.#initial = initial;
    this.#position = position;
    this.#everyChange = everyChange;
    this.#merges = merges;
    this.#searchSilence = Math.min(searchSilence, timeout / 4);
    this.#maxSilence = maxSilence;
    this.#log = quiet ? undefined : new StreamLog(patterns.join(" "));
    this.problem = initial ? arriving : "no node has responded yet";
  }

  get closed() {
    return this.#closed.signal.aborted;
  }

  /** Why changes may be missing, or "". Reads the clock, so it is also correct when timers are late. */
  get stale() {
    if (this.closed) return "closed";
    const silent = performance.now() > this.#freshUntil || (this.#connection?.overdue() ?? 0) > 0;
    if (silent && !this.problem) return "this process has received nothing from a node for too long";
    return this.problem || (performance.now() > this.expires ? late : "");
  }

  /** When data last arrived on the current connection, or 0. */
  get lastReceived() {
    return this.#connection?.attempt.lastReceived ?? 0;
  }

  /**
   * Waits for one update and applies it, or returns after a failure or a freeze, or when closed. Unless the stream is
   * persistent, it throws the error of a node that rejects the watch.
   * @param {(update: Update) => void} apply may throw to reject a complete update and try another node
   */
  async step(apply) {
    const { signal } = this.#closed;
    if (!this.#connection && this.#backoff.remaining) await sleep(this.#backoff.remaining, signal);
    if (this.closed) return;
    const rounds = Math.floor(this.#failures / this.#nodes.size);
    const searches = (this.#untried?.length ?? 0) > 1; // the last attempt is at the node that has sent the reset
    /** @type {Connection} */
    const connection = this.#connection ??= {
      node: this.#untried?.shift() ?? this.#nodes.current,
      attempt: new Attempt(searches ? this.#searchSilence : Math.min(this.#maxSilence * 2 ** rounds, defaultSilence), signal),
      clock: new NodeClock(),
      overdue: () => 0,
      linger: maxLinger,
    };
    try {
      connection.updates ??= this.#read(connection);
      const started = performance.now();
      const { value: update } = await connection.updates.next();
      const waited = performance.now() - started;
      connection.clock.waited += waited;
      if (this.closed || !update) return;
      if (!this.#clusters.has(update.cluster)) { // the outage is over, whatever apply decides
        this.#clusters.add(update.cluster);
        this.#backoff.reset();
      }
      apply(update);
      if (update.cluster) this.#advance(connection, update, waited);
    } catch (/** @type {any} */ error) {
      connection.attempt.end();
      this.#connection = undefined;
      if (error instanceof ChangesGone) return;
      const confirmed = this.#failures > 0 && !connection.node.address; // a proxy may reject only a pinned address
      const rejected = error.status < 500 && !isOutage(error) && (confirmed || !isFromProxy(error));
      if (rejected && !this.persistent) throw error;
      if (!this.closed && !connection.interrupted) this.#fail(connection, error);
    }
  }

  /** Makes the node report its revision sooner than its next keepalive would. */
  refresh() {
    if (this.stale || performance.now() < this.#nextRefresh) return;
    this.#nextRefresh = performance.now() + refreshInterval;
    this.#reconnect();
  }

  /** Leaves a node that requests have left, which is quicker than waiting for the stream to fall silent. */
  followRequests() {
    if (this.#connection && !this.#nodes.isCurrent(this.#connection.node)) this.#reconnect();
  }

  close() {
    this.#closed.abort();
    this.#log?.close();
  }

  /** Drops the connection without holding that against the node. */
  #reconnect() {
    if (!this.#connection) return;
    this.#connection.interrupted = true;
    this.#connection.attempt.end();
  }

  /**
   * Throws ChangesGone unless it is time to accept a reset. No node resumes from revision 0.
   * @param {import("./nodes.js").Node} node
   */
  async #tryOtherNodes(node) {
    if (!this.#everyChange || !parseInt(this.#position, 10) || this.#untried?.length === 0) return;
    this.#warn(`${redact(node.endpoint.url)}: the node lacks some of the changes`);
    this.#untried ??= await this.#nodes.roundAfter(node);
    throw new ChangesGone();
  }

  /**
   * @param {Connection} connection
   * @param {Update} update
   * @param {number} waited
   */
  #advance(connection, { changes, revision, cluster, stale, expires }, waited) {
    const position = `${revision}-${cluster}`;
    if (position !== this.#position) this.#untried = undefined; // a node may confirm it, and only then find a purged value
    this.#position = position;
    this.expires = expires;
    this.#reset = false;
    this.persistent = true;
    this.#servedSince = Math.min(this.#servedSince, performance.now());
    if (stale) {
      this.#warn(`${redact(connection.node.endpoint.url)}: ${stale}`);
      connection.staleSince ??= performance.now();
      if (this.#nodes.size > 1) throw new Error(stale);
      return;
    }
    if (connection.thawed) return;
    this.#failures = 0;
    connection.staleSince = undefined;
    if (performance.now() <= expires) {
      this.#log?.recover();
      this.problem = "";
    } else if (this.problem || changes.length > 0 || waited >= longRead) { // not for a busy consumer's old keepalives
      this.#warn(late);
    }
  }

  /**
   * @param {Connection} connection
   * @param {unknown} error
   */
  #fail({ node, thawed, overdue }, error) {
    if (performance.now() - this.#servedSince >= stable) this.#backoff.reset();
    if (thawed) error = new FellBehind(frozen);
    else if (overdue() < lateTimeout) this.#backoff.fail();
    this.#servedSince = Infinity;
    if (!(error instanceof StillStale)) this.#warn(describe(node.endpoint.url, error));
    if (error instanceof FellBehind) { // with everyChange, resume from the node's ring, which reaches beyond the backlog
      if (!this.#everyChange) this.#position = "";
      return;
    }
    this.#nodes.leave(node, error, error instanceof StillStale || this.#failures >= lastingFailures);
    this.#failures++;
  }

  /** @param {string} reason */
  #warn(reason) {
    this.problem = reason;
    if (!this.closed) this.#log?.fail(reason);
  }

  /**
   * Yields the body of a response.
   *
   * After the process was frozen, the stream delivers what has arrived, but is stale until it has reconnected, because
   * that data may be old and the connection dead. It first lingers for twice as long as it took to connect, so a process
   * that runs too briefly to reconnect keeps its connection. If the clock has merely jumped, this costs one reconnect.
   * Reads that need not wait use up maxDrain first, so that a throttled process does not drop what has arrived.
   * @param {Connection} connection
   * @param {Response} response
   */
  async *#receive(connection, response) {
    const { attempt } = connection, { maxSilence } = attempt;
    const listen = () => (connection.overdue = overdueAfter(maxSilence));
    if (connection.overdue() <= 0) listen(); // otherwise the headers have waited as well
    let read = { started: 0, waited: false }, drain = 0;
    for await (const chunk of attempt.read(response)) {
      if (connection.overdue() > 0) {
        connection.thawed = true;
        attempt.maxSilence = connection.linger;
        drain = maxDrain;
        this.#warn(`${redact(connection.node.endpoint.url)}: ${frozen}`);
      } else if (connection.thawed) {
        const took = performance.now() - read.started;
        if (read.waited || drain <= 0) attempt.maxSilence -= took;
        else drain -= took;
      }
      listen();
      yield chunk;
      if (attempt.maxSilence <= 0) return;
      if (this.#everyChange) listen(); // the consumer may have been busy, and needs what has arrived since
      if (connection.thawed) {
        const next = { started: performance.now(), waited: false };
        afterPoll(() => (next.waited = true));
        read = next;
      }
    }
  }

  /**
   * Collects events up to each ID, which a node sends only when a revision is complete. undefined marks a freeze.
   * @param {Connection} connection
   * @returns {AsyncGenerator<Update | undefined>}
   */
  async *#read(connection) {
    const { node, attempt, clock } = connection, started = performance.now();
    connection.overdue = overdueAfter(attempt.maxSilence);
    // A proxy that compresses would hold events back. Browsers drop this header, so nodes also ask proxies not to.
    const headers = {
      "Accept": "*/*; times=true",
      "Accept-Encoding": "identity",
      ...(this.#position && { "Last-Event-ID": this.#position }),
    };
    const response = await this.#nodes.send(node, this.#path, { headers }, attempt);
    const silence = attempt.maxSilence = 1000 * Number(response.headers.get("Watch-Silence")) || defaultSilence;
    /** @type {Change[]} */
    let changes = [];
    let stale = "", first = true, thawed = false, reset = this.#reset, expires = Infinity;
    this.replaying = Boolean(this.#position);
    const received = events(this.#receive(connection, response), this.#merges);
    for await (const [earlier, { event, data, id, ":caught-up": elapsed }] of received) {
      this.#freshUntil = attempt.lastReceived + attempt.maxSilence;
      if (connection.thawed && !thawed) {
        thawed = true;
        yield;
      }
      for (const change of earlier) changes.push(change);
      if (event === "lost") throw new FellBehind("this client was too slow, and is catching up");
      if (event === "reset") await this.#tryOtherNodes(node);
      if (event === "reset" && this.#initial) {
        this.#position = "";
        this.#reset = reset = true;
        changes = [];
        this.#warn("the state was replaced, and the new one is not complete yet");
      } else if (event === "reset" && first) { // the new position follows immediately
        reset = true;
      } else if (event === "reset") {
        yield { changes: [], complete: false, reset: true, revision: 0, cluster: "", stale, expires };
      } else if (event === "stale") {
        stale = JSON.parse(data).error;
        if (this.#failures < this.#nodes.size - 1) throw new Error(stale); // another node may be healthy
      } else if (event === "fresh") {
        stale = "";
      } else if (!event && data) {
        changes.push(JSON.parse(data));
      }
      let position = id;
      if (elapsed === "no") { // a new watch is current as of its request
        expires = Math.min(clock.convert(0) + silence, this.#position ? this.expires : Infinity);
      } else if (elapsed) {
        const caughtUp = clock.convert(1000 * Number(elapsed));
        expires = caughtUp + silence;
        position ||= this.#position;
        if (clock.isSuspect(caughtUp, silence / 3)) this.#reconnect();
      }
      if (position) {
        const [revision, cluster] = position.split("-");
        const complete = this.#initial && !this.#position;
        if (reset || !(first || changes.length)) this.replaying = false; // the node sends a bare ID when it has caught up
        if (first) connection.linger = Math.min(2 * (performance.now() - started), maxLinger);
        yield { changes, complete, reset, revision: Number(revision), cluster, stale, expires };
        changes = [];
        first = reset = false;
      }
      if (performance.now() - (connection.staleSince ?? Infinity) >= stable && this.#position && changes.length === 0) {
        throw new StillStale();
      }
    }
    throw new Error("the node closed the watch");
  }
}

/**
 * Returns a function that reports by how much a time limit that starts now is exceeded.
 * @param {number} limit
 */
function overdueAfter(limit) {
  const monotonic = performance.now(), wall = Date.now(); // only the wall clock counts a suspension of the host
  return () => Math.max(performance.now() - monotonic, Date.now() - wall) - limit;
}

/**
 * Yields the fields of each server-sent event, with the changes that precede it.
 *
 * An event that has only data is such a change, and parsing many at a time is much faster. If merges is set, so is one that
 * also has an ID, and only the last ID of those that have arrived together is yielded.
 * @param {AsyncIterable<Uint8Array>} chunks
 * @param {boolean} merges
 * @returns {AsyncGenerator<[Change[], Record<string, string>]>}
 */
async function* events(chunks, merges) {
  const decoder = new TextDecoder();
  let rest = "", last = ""; // an event so far; the last character may begin a separator
  /** @type {string[]} */
  const changes = [];
  const takeChanges = (count = changes.length) => (count > 0 ? JSON.parse(`[${changes.splice(0, count).join()}]`) : []);
  for await (const chunk of chunks) {
    const texts = (last + decoder.decode(chunk, { stream: true })).split("\n\n"), tail = texts.pop() ?? "";
    if (texts.length > 0) [texts[0], rest] = [rest + texts[0], ""];
    [rest, last] = [rest + tail.slice(0, -1), tail.slice(-1)];
    let lastId = "", covered = 0; // the ID follows that many of the changes
    for (const text of [...texts, ""]) {
      const isChange = text.startsWith("data: "), next = isChange ? text.indexOf("\n") + 1 : 0;
      if (isChange && !next) {
        changes.push(text.slice(6));
      } else if (merges && text.startsWith("id: ", next) && !text.includes("\n", next)) {
        if (isChange) changes.push(text.slice(6, next - 1));
        [lastId, covered] = [text.slice(next + 4), changes.length];
      } else {
        if (lastId) yield [takeChanges(covered), { id: lastId }];
        if (text || changes.length > 0) yield [takeChanges(), fieldsOf(text)];
        lastId = "";
      }
    }
  }
}

/** @param {string} event */
function fieldsOf(event) {
  /** @type {Record<string, string>} */
  const fields = {};
  for (const line of event.split("\n")) {
    const colon = line.indexOf(": ");
    fields[line.slice(0, colon)] = line.slice(colon + 2);
  }
  return fields;
}
