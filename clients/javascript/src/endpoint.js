// A URL, and the addresses that its host name stands for.

import { waitAtMost } from "./background.js";

const maxLookup = 200; // how long a retry waits for the resolver, which may hang
const minLookupPause = 1000; // lets retries use the answer of a slow resolver
const refreshInterval = 60_000;
const refreshDelay = 1000; // spares short scripts, because Node.js cannot exit during a lookup

const global = /** @type {any} */ (globalThis);
const sharedDispatcher = Symbol.for("undici.globalDispatcher.1");

/** @type {Endpoint[]} to be refreshed in turn: Node.js runs only two lookups at a time, and fetch needs one */
const due = [];

/**
 * Lets fetch connect by name, unless that is stuck: one name may stand for all nodes, and the host of a frozen node still
 * accepts connections. Then it pins another address, which needs Node.js 20.16.
 *
 * That is a guess, because a proxy's exceptions may list only the name, and a firewall may drop some of the addresses. So
 * it returns to the name as soon as a pinned address fails.
 *
 * While DNS is failing or slow, it uses the name's last addresses. An answer always wins, even a late one or "no such
 * host", because the old address may now belong to someone else. The exception is a system that reports an outage as
 * "no such host".
 */
export class Endpoint {
  /** The number of nodes behind the name, as far as it is known. */
  size = 1;

  /** @type {string | undefined} */
  #pinned;
  /** @type {string[]} the last answer; IPv4 comes first, because IPv6 is filtered more often */
  #known = [];
  /** @type {string[]} the address that failed last comes last */
  #failed = [];
  #unanswered = false; // the latest lookup has failed or is overdue
  #lookupEnded = -Infinity; // Infinity while one is in flight
  #query = Promise.resolve(); // resolves when the latest lookup has ended
  #lookup = Promise.resolve(); // also resolves when it is overdue
  #name; // "" for an IP address

  /** @param {string} url */
  constructor(url) {
    checkURL(url);
    this.url = url;
    const { hostname } = new URL(url);
    this.#name = /^\[|^[\d.]+$/.test(hostname) ? "" : hostname;
  }

  /** @returns {string | undefined} undefined while fetch chooses */
  get address() {
    if (this.#pinned || !this.#unanswered) return this.#pinned;
    return this.#known.find(address => !this.#failed.includes(address)) ?? this.#failed[0];
  }

  /** Keeps the addresses current, because fetch does not share the results of its own lookups. */
  refresh() {
    if (!this.#mayLookUp(refreshInterval) || due.includes(this)) return;
    if (due.push(this) === 1) this.#refreshSoon(refreshDelay);
  }

  /** Returns an address for each node behind the name, or none if there is only one. */
  async addresses() {
    await this.#lookUp();
    const nodes = this.#onePerNode;
    return nodes.length > 1 ? nodes : [];
  }

  /** Finds out whether the last addresses are needed, if there are any. */
  async checkDNS() {
    if (this.#known.length > 0) await this.#lookUp();
  }

  /**
   * Decides between the name and an address after a failure.
   * @param {string | undefined} address that has failed
   * @param {"stuck" | "refused" | "other"} failure
   */
  async leave(address, failure) {
    if (address !== this.address) return;
    if (address) this.#markFailed([address]);
    const pinned = this.#pinned;
    if (failure !== (pinned ? "refused" : "stuck")) { // trying the next address after a refusal costs no time
      this.#pinned = undefined;
      return;
    }
    await this.#lookUp();
    if (pinned === this.#pinned) this.#choose(); // unless another request already has
  }

  /**
   * Returns the options that make fetch connect to an address. TLS and the Host header still use the name.
   * @param {string | undefined} address
   * @param {any} dispatcher the application's, or else the one that Node.js shares with the package undici
   */
  route(address, dispatcher = global[sharedDispatcher]) {
    if (!address || !dispatcher) return {};
    const to = new URL(this.url), { host } = to;
    to.hostname = isIPv6(address) ? `[${address}]` : address;
    /** @type {(request: any, handler: unknown) => boolean} */
    const dispatch = (request, handler) => {
      const redirected = new URL(request.origin).origin !== new URL(this.url).origin;
      const routed = { ...request, origin: to.origin, headers: { ...request.headers, host } };
      return dispatcher.dispatch(redirected ? request : routed, handler);
    };
    return { dispatcher: { dispatch } };
  }

  /** @param {number} delay */
  #refreshSoon(delay) {
    const timer = global.setTimeout(async () => {
      this.#lookUp();
      await this.#query;
      due.shift();
      if (due.length > 0) due[0].#refreshSoon(0);
    }, delay);
    timer.unref?.();
  }

  /** @param {number} maxAge of the last lookup */
  #mayLookUp(maxAge) {
    return this.#name && performance.now() - this.#lookupEnded >= maxAge && resolver();
  }

  /** Looks up the name unless the last lookup is recent. Resolves when the lookup has ended or is overdue. */
  #lookUp() {
    if (!this.#mayLookUp(minLookupPause)) return this.#lookup;
    this.#lookupEnded = Infinity;
    this.#query = new Promise(resolve => {
      resolver().lookup(this.#name, { all: true }, (/** @type {any} */ error, /** @type {{address: string}[]} */ found) => {
        this.#lookupEnded = performance.now();
        this.#unanswered = Boolean(error) && (error.code !== "ENOTFOUND" || hidesOutages());
        if (!this.#unanswered) this.#adopt(error ? [] : found.map(entry => entry.address));
        resolve();
      });
    });
    this.#lookup = waitAtMost(maxLookup, this.#query).then(() => {
      this.#unanswered ||= this.#lookupEnded === Infinity;
    });
    return this.#lookup;
  }

  /** @param {string[]} answer */
  #adopt(answer) {
    this.#known = [...new Set([...answer.filter(address => !isIPv6(address)), ...answer])];
    this.#failed = this.#failed.filter(address => answer.includes(address));
    if (this.#pinned && !answer.includes(this.#pinned)) this.#pinned = undefined;
  }

  /** The known addresses of one family, because a node may have both. */
  get #onePerNode() {
    const ipv4 = this.#known.filter(address => !isIPv6(address)), ipv6 = this.#known.filter(isIPv6);
    return ipv4.length >= ipv6.length ? ipv4 : ipv6;
  }

  /** Pins the address that has gone longest without a failure. */
  #choose() {
    const ipv4 = this.#known.filter(address => !isIPv6(address)), ipv6 = this.#known.filter(isIPv6);
    const candidates = this.#onePerNode;
    this.size = Math.max(1, candidates.length);
    if (!this.#pinned) this.#markFailed([...ipv4.slice(0, 1), ...ipv6.slice(0, 1)]); // fetch has probably used one of them
    const untried = candidates.find(address => !this.#failed.includes(address));
    const oldest = this.#pinned ? undefined : this.#failed.find(address => candidates.includes(address));
    this.#pinned = this.size > 1 ? untried ?? oldest : undefined;
  }

  /** @param {string[]} addresses */
  #markFailed(addresses) {
    this.#failed = [...this.#failed.filter(address => !addresses.includes(address)), ...addresses];
  }
}

/** Returns node:dns, unless this runtime's fetch cannot be sent to an address. */
function resolver() {
  return global[sharedDispatcher] && global.process?.getBuiltinModule?.("node:dns");
}

/** glibc reports the result of its last source of names, which on RHEL is not DNS. */
function hidesOutages() {
  const sourceAfterDNS = /^[ \t]*hosts:[^#\n]*\b(dns|resolve)\b[^#\n]*[ \t](?!dns|resolve)\w+[ \t]*(#|$)/m;
  try {
    return sourceAfterDNS.test(global.process.getBuiltinModule("node:fs").readFileSync("/etc/nsswitch.conf", "utf8"));
  } catch {
    return false;
  }
}

/** @param {string} address */
function isIPv6(address) {
  return address.includes(":");
}

/**
 * Its errors quote no part of the URL, because a malformed one can have a password anywhere.
 * @param {string} url
 */
function checkURL(url) {
  try {
    if (/^https?:\/\/[^/,?#@]+(\/[^,?#]*)?$/.test(url) && new URL(url).host) return;
  } catch { /* this error contains the URL */ }
  if (url.includes("@")) throw new TypeError("a URL contains a user; pass the options user and password instead");
  if (/^https?:\/\/[\da-f]*:[\da-f]*:/i.test(url)) {
    throw new TypeError("a URL is malformed; put an IPv6 address in brackets: http://[::1]:8080");
  }
  throw new TypeError("a URL is malformed; pass one such as http://127.0.0.1:8080, or an array");
}
