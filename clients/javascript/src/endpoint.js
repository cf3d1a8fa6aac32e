// A URL, and the addresses that its host name stands for.

const maxLookup = 200; // how long a retry waits for the resolver, which may hang

const { process } = /** @type {any} */ (globalThis);

/**
 * Moves to another address after a failure, because one name may stand for all nodes, and the host of a frozen node
 * still accepts connections. That needs Node.js 20.16; elsewhere fetch chooses the address.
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
    if (/^\w+:\/\/[^/]*@/.test(url)) throw new TypeError("a URL contains a user; pass the options user and password instead");
    if (!/^https?:\/\/[^/,][^,]*$/.test(url) || !new URL(url).host) {
      throw new TypeError(`"${url}" is not the URL of a node; pass one such as http://127.0.0.1:8080, or an array`);
    }
    this.url = url;
  }

  /**
   * Chooses the address that has gone longest without a failure.
   * @param {string | undefined} address that has failed
   */
  async leave(address) {
    const dns = process?.getBuiltinModule?.("node:dns");
    if (!dns || address !== this.address) return;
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

  /** @param {string[]} all */
  #choose(all) {
    const ipv6 = all.filter(address => address.includes(":")).length;
    this.size = Math.max(1, ipv6, all.length - ipv6); // a node may have both IPv4 and IPv6
    const last = this.address ?? all[0];
    this.#failed = [...this.#failed.filter(address => address !== last), last].filter(address => all.includes(address));
    this.address = this.size > 1 ? all.find(address => !this.#failed.includes(address)) ?? this.#failed[0] : undefined;
  }
}
