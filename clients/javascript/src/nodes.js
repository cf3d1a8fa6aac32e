// Connections to the nodes of a cluster: credentials, failover and retries.

import { toBase64, toBinary } from "./encoding.js";
import { Unavailable, UnknownOutcome, describe, fromResponse, isTransient } from "./errors.js";

/**
 * @typedef {object} OwnOptions
 * @property {string} [token]
 * @property {string} [user] with password, instead of a token
 * @property {string} [password]
 * @property {number | null} [timeout] limits each request, with its retries; 30,000 by default
 * @property {boolean} [typed] a value that is valid JSON means that JSON, and any other value is a string
 * @property {string} [author] appears in the history unless a user is logged in; login@host by default in Node.js
 */

/** @typedef {OwnOptions & RequestInit} Options Other options, such as credentials and headers, are passed to fetch. */

/**
 * @typedef {object} Limits
 * @property {number} timeout for a request, with its retries
 * @property {number} patience how long a node may be silent before the request moves to the next
 * @property {AbortSignal} [signal]
 */

/** @typedef {{method?: string, headers?: Record<string, string>, body?: string | Uint8Array}} Request */

const neverConnected = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN"]; // only Node.js reports these

/** Sends everything to one node until it fails, and then to the next. */
export class Nodes {
  #init;

  /**
   * @param {string | string[]} urls
   * @param {Options} options
   */
  constructor(urls, { token, user, password = "", author, ...init }) {
    this.urls = [...new Set([urls].flat().map(url => String(url).replace(/\/+$/, "")))];
    if (this.urls.length === 0) throw new TypeError("the list of URLs is empty; pass one such as http://127.0.0.1:8080");
    for (const url of this.urls) {
      if (/^\w+:\/\/[^/]*@/.test(url)) throw new TypeError("a URL contains a user; pass the options user and password instead");
      if (!/^https?:\/\/[^/,][^,]*$/.test(url) || !new URL(url).host) {
        throw new TypeError(`"${url}" is not the URL of a node; pass one such as http://127.0.0.1:8080, or an array`);
      }
    }
    this.current = this.urls[0];
    const headers = new Headers(init.headers);
    if (token) headers.set("Authorization", `Bearer ${token.trim()}`);
    else if (user) headers.set("Authorization", `Basic ${toBase64(`${user}:${password}`)}`);
    if (author) {
      if (/\p{C}/u.test(author) || toBinary(author).length > 128) {
        throw new TypeError(`the author is ${JSON.stringify(author)}; pass up to 128 bytes of printable text`);
      }
      headers.set("Watch-Author", toBinary(author));
    }
    this.#init = { ...init, headers };
  }

  /**
   * Moves on from a node that has failed, unless another request already has.
   * @param {string} url
   */
  leave(url) {
    if (this.current === url) this.current = this.urls[(this.urls.indexOf(url) + 1) % this.urls.length];
  }

  /**
   * Sends a request once. Throws unless the response is a success.
   * @param {string} url
   * @param {string} path
   * @param {Request} request
   * @param {Attempt} attempt
   */
  async send(url, path, request, attempt) {
    const headers = new Headers(this.#init.headers);
    for (const [name, value] of Object.entries(request.headers ?? {})) headers.set(name, value);
    const response = await fetch(url + path, { ...this.#init, ...request, headers, signal: attempt.signal });
    if (!response.ok) throw fromResponse(url, response.status, await response.text());
    return response;
  }

  /**
   * Retries an idempotent request until a node serves or rejects it. The patience doubles with each round, in case
   * all nodes are slow.
   * @param {string} path
   * @param {Request} request
   * @param {Limits} limits
   */
  async request(path, request, { timeout, patience, signal }) {
    const deadline = performance.now() + timeout;
    let maybeApplied = false;
    for (let failures = 0; ;) {
      const url = this.current;
      const growth = 2 ** Math.floor(failures / this.urls.length);
      const attempt = new Attempt(Math.min(patience * growth, deadline - performance.now()), signal);
      let reason;
      try {
        const response = await this.send(url, path, request, attempt);
        const chunks = [];
        for await (const chunk of attempt.read(response)) chunks.push(chunk);
        return { headers: response.headers, body: new Uint8Array(await new Blob(chunks).arrayBuffer()) };
      } catch (/** @type {any} */ error) {
        if (signal?.aborted) throw signal.reason;
        if (error.status && !isTransient(error)) throw error;
        maybeApplied ||= !(error instanceof Unavailable || neverConnected.includes(error.cause?.code));
        reason = describe(url, error);
      } finally {
        attempt.end();
      }
      this.leave(url);
      if (++failures % this.urls.length === 0) {
        await sleep(Math.min(jitter(Math.min(50 * growth, patience / 2)), deadline - performance.now()), signal);
      }
      if (deadline - performance.now() > 1) continue;
      if (maybeApplied && request.method) {
        throw new UnknownOutcome(`no node confirmed the write within ${timeout} ms; read to find out: ${reason}`);
      }
      throw new Unavailable(`no node served the request within ${timeout} ms: ${reason}`);
    }
  }
}

/** Aborts one fetch when the node falls silent, or when a signal fires. */
export class Attempt {
  #controller = new AbortController();
  #outer;
  #timer = 0;
  signal = this.#controller.signal;

  /**
   * @param {number} patience
   * @param {AbortSignal} [outer]
   */
  constructor(patience, outer) {
    this.patience = patience;
    this.#outer = outer;
    this.#restart();
    outer?.addEventListener("abort", this.end);
    if (outer?.aborted) this.end();
  }

  /**
   * Yields the body of a response as it arrives.
   * @param {Response} response
   */
  async *read(response) {
    const reader = response.body?.getReader(); // not every browser can iterate over the body itself
    while (reader) {
      this.#restart();
      const { done, value } = await reader.read();
      if (done) return;
      yield value;
    }
  }

  end = () => {
    clearTimeout(this.#timer);
    this.#outer?.removeEventListener("abort", this.end);
    this.#controller.abort();
  };

  #restart() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#controller.abort(new Error("timed out")), Math.max(0, this.patience));
  }
}

/**
 * Resolves after a time, or earlier when the signal fires.
 * @param {number} time
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(time, signal) {
  return new Promise(resolve => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : Math.max(0, time));
    signal?.addEventListener("abort", wake);
  });
}

/**
 * Spreads the retries of many clients.
 * @param {number} pause
 */
export function jitter(pause) {
  return pause * (0.5 + Math.random() / 2);
}
