// A URL, and the addresses that its host name stands for.

const maxLookup = 200; // how long a retry waits for the resolver, which may hang

const { process } = /** @type {any} */ (globalThis);

/**
 * Lets fetch connect by name, unless that is stuck: one name may stand for all nodes, and the host of a frozen node still
 * accepts connections. Then it pins another address, which needs Node.js 20.16.
 *
 * That is a guess, because a proxy's exceptions may list only the name, and a firewall may drop some of the addresses. So
 * it returns to the name as soon as a pinned address fails.
 */
export class Endpoint {
  /** The number of nodes behind the name, as far as it is known. */
  size = 1;
  /** @type {string | undefined} undefined while fetch chooses */
  address;

  /** @type {string[]} the address that failed last comes last */
  #failed = [];
  /** @type {Promise<void> | undefined} */
  #resolving;

  /** @param {string} url */
  constructor(url) {
    checkURL(url);
    this.url = url;
  }

  /**
   * Decides between the name and an address after a failure.
   * @param {string | undefined} address that has failed
   * @param {"stuck" | "refused" | "other"} failure
   */
  async leave(address, failure) {
    const dns = process?.getBuiltinModule?.("node:dns");
    if (!dns || address !== this.address) return;
    if (address) this.#markFailed([address]);
    if (failure !== (address ? "refused" : "stuck")) { // trying the next address after a refusal costs no time
      this.address = undefined;
      return;
    }
    this.#resolving ??= new Promise(resolve => {
      const timer = setTimeout(resolve, maxLookup);
      dns.lookup(new URL(this.url).hostname, { all: true }, (/** @type {unknown} */ error, /** @type {any[]} */ found) => {
        this.#choose(error ? [] : [...new Set(found.map(entry => entry.address))]);
        clearTimeout(timer);
        resolve();
        queueMicrotask(() => (this.#resolving = undefined));
      });
    });
    await this.#resolving;
  }

  /**
   * Returns the options that make fetch connect to an address. TLS and the Host header still use the name.
   * @param {string | undefined} address
   * @param {any} dispatcher the application's, or else the one that Node.js shares with the package undici
   */
  route(address, dispatcher = /** @type {any} */ (globalThis)[Symbol.for("undici.globalDispatcher.1")]) {
    if (!address || !dispatcher) return {};
    const to = new URL(this.url), { host } = to;
    to.hostname = address.includes(":") ? `[${address}]` : address;
    /** @type {(request: any, handler: unknown) => boolean} */
    const dispatch = (request, handler) => {
      const redirected = new URL(request.origin).origin !== new URL(this.url).origin;
      const routed = { ...request, origin: to.origin, headers: { ...request.headers, host } };
      return dispatcher.dispatch(redirected ? request : routed, handler);
    };
    return { dispatcher: { dispatch } };
  }

  /**
   * Pins the address that has gone longest without a failure. IPv4 comes first, because IPv6 is filtered more often.
   * @param {string[]} all
   */
  #choose(all) {
    const ipv4 = all.filter(address => !address.includes(":")), ipv6 = all.filter(address => address.includes(":"));
    this.size = Math.max(1, ipv4.length, ipv6.length); // a node may have both
    if (!this.address) this.#markFailed([...ipv4.slice(0, 1), ...ipv6.slice(0, 1)]); // fetch has probably used one of them
    this.#failed = this.#failed.filter(address => all.includes(address));
    const candidates = ipv4.length === this.size ? ipv4 : ipv6;
    const untried = candidates.find(address => !this.#failed.includes(address));
    const oldest = this.address ? undefined : this.#failed.find(address => candidates.includes(address));
    this.address = this.size > 1 ? untried ?? oldest : undefined;
  }

  /** @param {string[]} addresses */
  #markFailed(addresses) {
    this.#failed = [...this.#failed.filter(address => !addresses.includes(address)), ...addresses];
  }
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
