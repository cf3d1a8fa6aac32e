// The file with the last state that the application accepted. Go and Python use the same format.

import { ProblemLog, sleep } from "./background.js";
import { canonical, keyOf, storedOf, subjectForm, toBase64 } from "./encoding.js";
import { withForm } from "./layers.js";
import { arriving } from "./stream.js";
import { types } from "./values.js";

/** @typedef {import("./layers.js").Layers} Layers */
/** @typedef {import("./layers.js").Value} Value */

/**
 * A state of the keys, and where it came from.
 * @typedef {object} Snapshot
 * @property {Map<string, Value>} values
 * @property {number} revision
 * @property {string} cluster
 * @property {string} [digest] absent if the state came from the file
 * @property {number} [confirmed] when a node with a quorum sent the complete state that this one descends from
 * @property {number} [saved]
 * @property {string[]} [servers] the addresses that the file lists
 */

const format = 1;
const maxBytes = 256 << 20;
const maxLinks = 40; // as many as Linux follows
const maxServers = 64; // that a file collects, because addresses may change with every deployment
const savePause = 1000; // after a write, so that a burst of changes costs one
const checkInterval = 5000; // for a write that has failed, or a file that was deleted
const protocol = "http://"; // starts the addresses that this client can compare with its own
const abandoned = 60_000; // the age at which a temporary file must be that of a killed process
const clusterLength = 8; // HTTP shows only the start of a cluster's ID

const othersWrite = 0o002;
const spellings = /^(plain|variable|[1-9]|[12]\d|30)(,(variable|[1-9]|[12]\d|30))*$/;

const { process, Buffer } = /** @type {any} */ (globalThis);

/** Whether a mirror may still start from its cache file, and whether it has. */
export class Cache {
  /** @type {Snapshot | undefined} the file's state, until the application has accepted one */
  saved;
  /** @type {Snapshot | undefined} instead, if the file is for other servers, until a node has named its cluster */
  foreign;
  failures = 0; // of the application with the saved keys
  confirmed = 0; // see Snapshot
  outage = "no node responds";

  #layers;
  #warning = ""; // about a foreign file, until it is logged
  #using = ""; // says that some of the keys that are shown are the file's

  /**
   * @param {string} path
   * @param {Layers} layers
   * @param {string[]} urls
   */
  constructor(path, layers, urls) {
    this.#layers = layers;
    this.file = new CacheFile(path, layers, urls.map(serverOf));
  }

  async load() {
    const saved = await this.file.load(), listed = saved?.servers?.filter(server => server.startsWith(protocol)) ?? [];
    const own = this.file.servers.map(unifyLoopback);
    if (listed.length === 0 || listed.some(server => own.includes(unifyLoopback(server)))) {
      this.saved = saved;
    } else {
      this.foreign = saved;
      this.#warning = `it was saved for other servers (${listed.join(", ").slice(0, 200)}); ` +
        "if they are the same cluster, remove the servers field from the file and restart";
    }
  }

  /** Whether the application has yet to try the saved keys. */
  get isPending() {
    return Boolean(this.saved) && this.failures === 0;
  }

  /**
   * Returns the saved state if a node's cluster shows that the file is usable after all.
   * @param {string} cluster
   */
  identify(cluster) {
    if (this.foreign?.cluster === cluster) {
      this.saved = { ...this.foreign }; // as a copy, it is written again with this client's addresses
      this.#warning = "";
    }
    this.foreign = undefined;
    this.warnIfForeign();
    return this.saved;
  }

  warnIfForeign() {
    if (this.#warning) console.warn(`ignoring the cache file ${this.file.path}: ${this.#warning}`);
    this.#warning = "";
  }

  /** @param {string} reason */
  reject(reason) {
    if (this.failures++ === 0) console.warn(`cannot use the cache file ${this.file.path} yet: its keys are rejected: ${reason}`);
  }

  /**
   * Notes that the application runs with a state, and saves it if it is the cluster's.
   * @param {Snapshot} state
   * @param {string} instead why it is not
   */
  accept(state, instead) {
    if (!instead) {
      this.#using = "";
      this.file.save(state);
    } else if (this.saved) {
      const keys = `keys of revision ${this.saved.revision}`;
      console.warn(`${this.#layers}: ${instead}; starting with the ${keys}, saved ${age(this.saved)} ago`);
      this.#using = `using the cached ${keys}: `;
      this.file.save(this.saved);
    }
    this.saved = undefined;
  }

  /**
   * Returns why the mirror is stale.
   * @param {string} problem what is wrong with its node or the newest state, if anything
   */
  explain(problem) {
    return this.#using ? this.#using + (problem || arriving) : problem;
  }
}

/**
 * Loads the file, and saves the newest state in the background. Several processes may share the path.
 *
 * The file is written again if it is deleted or a link to it moves, unless it is disputed: deleting it is how an operator
 * adopts another cluster.
 */
class CacheFile {
  disputed = false; // a node belongs to another cluster, which lacks most of the keys

  // An import of these modules would upset browsers and bundlers.
  #fs = process?.getBuiltinModule?.("node:fs/promises");
  #paths = process?.getBuiltinModule?.("node:path");
  #layers;
  #pattern;
  #log;
  /** @type {{cluster: string, servers: string[]} | undefined} those of the file when it was last read */
  #listed;
  /** @type {Snapshot | undefined} */
  #newest;
  /** @type {Snapshot | undefined} differs from the newest while a write is due */
  #stored;
  /** @type {Promise<void> | undefined} */
  #running;
  /** @type {Promise<unknown> | undefined} */
  #writing;
  #closed = new AbortController();
  #news = new AbortController();
  #swept = false;
  /** @type {{path: string, target: string}[]} the links to the directory at the start */
  #trusted = [];
  #origin = ""; // the file's place at the start, to which any link may lead
  #resolved = ""; // what the path referred to at the start or the last write
  #written = 0; // the revision that this process last saved

  /**
   * @param {string} path
   * @param {Layers} layers
   * @param {string[]} servers
   */
  constructor(path, layers, servers) {
    if (!this.#fs) throw new TypeError("the option cache needs the file system of Node.js 20.16 or later; omit it here");
    if (typeof path !== "string" || !path || path.includes("\0")) {
      throw new TypeError(`the cache is ${JSON.stringify(path)}; pass the path of a file as a string`);
    }
    /** @type {string} stays valid if the application changes its directory */
    this.path = this.#paths.resolve(path);
    this.servers = servers;
    this.#layers = layers;
    this.#pattern = canonical(String(layers));
    this.#log = new ProblemLog(`cannot write the cache file ${this.path}`, `${this.path} is being written again`);
  }

  /** Returns the saved state, or undefined if the file is missing or unusable. */
  async load() {
    const paths = this.#paths;
    this.#origin = paths.join(await this.#resolve(paths.dirname(this.path), this.#trusted), paths.basename(this.path));
    this.#resolved = await this.#resolve(this.path);
    try {
      return this.#stored = snapshotOf(await this.#read(), this.#layers);
    } catch (/** @type {any} */ error) {
      if (error.code !== "ENOENT") console.warn(`ignoring the cache file ${this.path}: ${error.message}`);
    }
  }

  /** @param {Snapshot} state */
  save(state) {
    this.#newest = state;
    this.#news.abort();
    this.#running ??= this.#run();
  }

  /** Resolves when the write in flight, if any, has ended. */
  async flush() {
    await this.#writing;
  }

  /** Resolves when the newest state is written, or has failed to be. */
  async close() {
    this.#closed.abort();
    this.#news.abort();
    await this.#running;
  }

  async #run() {
    const { signal } = this.#closed;
    for (let state, isLast = false; !isLast || state !== this.#newest;) {
      state = this.#newest;
      isLast = signal.aborted;
      this.#news = new AbortController();
      await (this.#writing = state && this.#store(state));
      if (isLast) continue;
      await sleep(savePause, signal);
      await sleep(checkInterval - savePause, this.#news.signal);
    }
    this.#running = undefined;
  }

  /** @param {Snapshot} state */
  async #store(state) {
    const resolved = await this.#resolve(this.path);
    const inPlace = resolved === this.#resolved && await this.#fs.stat(resolved).catch(() => false);
    if (state === this.#stored && (this.disputed || inPlace)) return;
    try {
      await this.#write(state);
      [this.#stored, this.#resolved] = [state, resolved];
      this.#log.recover();
    } catch (/** @type {any} */ error) {
      this.#log.fail(error.message, "failed");
    }
  }

  /**
   * Returns why a stranger may have written the file, or "". A group may write it, as with Kubernetes' fsGroup.
   * @param {{mode: number, uid: number}} info
   */
  async #distrust({ mode, uid }) {
    if (process.platform === "win32") return "";
    if (mode & othersWrite) return "every user may write it";
    const fs = this.#fs;
    for (const [place, owner] of [[this.path, (await fs.lstat(this.path)).uid], [await fs.realpath(this.path), uid]]) {
      const directory = await fs.stat(this.#paths.dirname(place));
      if (directory.mode & othersWrite && ![0, process.geteuid(), directory.uid].includes(owner)) {
        return "it belongs to another user, in a directory that every user may write";
      }
    }
    return "";
  }

  /** Returns the file's fields, of which the keys are not checked yet, and when it was modified. */
  async #read() {
    const info = await this.#fs.stat(this.path); // opening a named pipe would block
    check(info.isFile(), info.size);
    const file = await this.#fs.open(this.path);
    let data, fields;
    try {
      const distrust = await this.#distrust(await file.stat());
      if (distrust) throw new Error(distrust);
      data = await file.readFile();
    } finally {
      await file.close();
    }
    try {
      fields = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(data));
    } catch {
      throw new Error("it is corrupt: it is not JSON");
    }
    if (!Number.isInteger(fields?.format)) throw new Error("it is corrupt: it has no format");
    if (fields.format !== format) throw new Error(`it has format ${fields.format}, and this version reads format ${format}`);
    const { pattern, cluster = "", revision, saved, keys } = fields;
    if (typeof pattern !== "string" || typeof cluster !== "string" || !isRevision(revision)) {
      throw new Error("it is corrupt: its pattern, cluster or revision is invalid");
    }
    if (canonical(pattern) !== this.#pattern) {
      throw new Error(`it is for the pattern ${JSON.stringify(pattern.slice(0, 100))}, not ${JSON.stringify(this.#pattern)}`);
    }
    const servers = fields.servers ?? [];
    if (!Array.isArray(servers) || servers.some(server => typeof server !== "string")) {
      throw new Error("it is corrupt: its servers are not a list of addresses");
    }
    this.#listed = { cluster: cluster.slice(0, clusterLength), servers };
    return { ...this.#listed, revision, saved, keys, modified: info.mtimeMs };
  }

  /**
   * Returns what an absolute path refers to, which need not exist yet, and appends the links that lead there.
   * @param {string} path
   * @param {{path: string, target: string}[]} links
   * @returns {Promise<string>}
   */
  async #resolve(path, links = []) {
    const paths = this.#paths;
    if (paths.dirname(path) === path) return path;
    const directory = await this.#resolve(paths.dirname(path), links);
    path = paths.join(directory, paths.basename(path));
    let target = await this.#fs.readlink(path).catch(() => undefined);
    if (target === undefined || links.length > maxLinks) return path;
    if (!paths.isAbsolute(target)) target = directory + paths.sep + target; // join would drop a link that .. follows
    links.push({ path, target });
    return this.#resolve(target, links);
  }

  /**
   * Returns the path of the file to replace. Root follows another user's link only into a directory of that user, who could
   * otherwise have it replace any file.
   */
  async #target() {
    /** @type {{path: string, target: string}[]} */
    const links = [];
    const fs = this.#fs, resolved = await this.#resolve(this.path, links);
    if (links.length > maxLinks) throw new Error("it has too many levels of symbolic links");
    if (resolved === this.#origin) return resolved;
    for (const { path, target } of links) {
      const { uid } = await fs.lstat(path);
      if (!uid || process.geteuid() !== 0 || this.#trusted.some(link => link.path === path && link.target === target)) continue;
      const info = await fs.stat(target).catch(() => undefined);
      if ((info?.isDirectory() ? info : await fs.stat(this.#paths.dirname(target))).uid !== uid) {
        throw new Error("another user's link leads to a directory that is not theirs; " +
          "have each deploy give the link to root or to that directory's owner (chown -h), or run as that owner");
      }
    }
    return resolved;
  }

  /** @param {Snapshot} state */
  async #write(state) {
    await this.#read().catch(() => {}); // another process may need its own address of the cluster in an outage
    const known = new Set([...this.servers, ...this.#listed?.cluster === state.cluster ? this.#listed.servers : []]);
    const servers = [...known.size <= maxServers ? known : new Set(this.servers)].sort();
    const fs = this.#fs, data = Buffer.from(encode(this.#pattern, servers, state));
    const path = await this.#target(), previous = await fs.stat(path).catch(() => undefined);
    check(previous?.isFile() ?? true, data.length);
    const directory = this.#paths.dirname(path), prefix = `.${this.#paths.basename(path)}.`;
    const unique = Buffer.from(crypto.getRandomValues(new Uint8Array(8))).toString("hex");
    const temporary = this.#paths.join(directory, `${prefix}${unique}.tmp`);
    const keepsOwner = previous && !await this.#distrust(previous);
    const file = await fs.open(temporary, "wx", 0o600);
    try {
      // Only root may, and it must not take the file away from the service.
      if (keepsOwner) await file.chown(previous.uid, previous.gid).catch(() => {});
      await file.writeFile(data).then(() => file.sync()).finally(() => file.close());
      if (!await this.#isOvertaken(state)) { // as late as possible, because there is no lock
        await fs.rename(temporary, path);
        this.#written = state.revision;
      }
    } finally {
      await fs.unlink(temporary).catch(() => {});
    }
    if (!this.#swept) await this.#sweep(directory, prefix);
  }

  /**
   * Reports whether the file holds the same state, or one that may be later. A leader's state replaces whatever was saved
   * before it arrived, because a cluster can lose its later revisions.
   * @param {Snapshot} state
   */
  async #isOvertaken(state) {
    const { cluster, revision, confirmed } = state;
    if (revision < this.#written) return false; // this process has seen that happen
    const file = await this.#read().catch(() => undefined);
    if (!file) return false;
    if (file.cluster !== cluster) return !confirmed;
    const superseded = confirmed && !(confirmed <= file.modified && file.modified <= Date.now() + 1);
    const isSame = file.revision === revision && this.servers.every(server => file.servers.includes(server));
    return (isSame || file.revision > revision) && !superseded;
  }

  /**
   * Removes the temporary files of processes that were killed while they wrote.
   * @param {string} directory
   * @param {string} prefix
   */
  async #sweep(directory, prefix) {
    this.#swept = true;
    for (const name of await this.#fs.readdir(directory).catch(() => [])) {
      if (!name.startsWith(prefix) || !/^[0-9a-f]{16}\.tmp$/.test(name.slice(prefix.length))) continue;
      const path = this.#paths.join(directory, name);
      try {
        if (Date.now() - (await this.#fs.lstat(path)).mtimeMs > abandoned) await this.#fs.unlink(path);
      } catch { /* another process was faster */ }
    }
  }
}

/**
 * Returns a URL as the file lists it.
 * @param {string} url
 */
function serverOf(url) {
  const { protocol: scheme, hostname, port, pathname } = new URL(url);
  return `${protocol}${hostname}:${port || (scheme === "https:" ? 443 : 80)}${pathname.replace(/\/$/, "")}`;
}

/** @param {string} server */
function unifyLoopback(server) {
  return server.replace(/:\/\/(localhost|\[::1\]):/, "://127.0.0.1:");
}

/** @param {Snapshot} state */
function age({ saved = 0 }) {
  const seconds = (Date.now() - saved) / 1000;
  const unit = Object.entries({ days: 86_400, hours: 3600, minutes: 60, seconds: 1 }).find(([, length]) => seconds >= 2 * length);
  return unit ? `${Math.floor(seconds / unit[1])} ${unit[0]}` : "a moment";
}

/**
 * @param {string} pattern
 * @param {string[]} servers
 * @param {Snapshot} state
 */
function encode(pattern, servers, { values, cluster, revision, saved = Date.now() }) {
  const keys = [...values].sort(([a], [b]) => (a < b ? -1 : 1)).map(([key, { stored, revision, type, blank, spelling }]) => {
    const value = typeof stored === "string" ? { value: stored } : { base64: toBase64(stored) };
    return { key: subjectForm(key), ...value, revision, type, blank, spelling };
  });
  const time = new Date(saved).toISOString().slice(0, 19) + "Z";
  const forms = true; // or a process of 0.21 would rewrite the file
  return JSON.stringify({ format, pattern, cluster, servers, revision, saved: time, forms, keys }) + "\n";
}

/**
 * @param {{cluster: string, servers: string[], revision: number, saved: any, keys: any}} fields
 * @param {Layers} layers
 * @returns {Snapshot}
 */
function snapshotOf({ cluster, servers, revision, saved, keys }, layers) {
  try {
    /** @type {Map<string, Value>} */
    const values = new Map();
    for (const line of keys) values.set(keyOf(line), valueOf(line, layers.layerOf(line.key)));
    const time = typeof saved === "string" ? Date.parse(saved) : NaN;
    const isValid = Array.isArray(keys) && values.size === keys.length && !Number.isNaN(time);
    if (isValid) return { values, cluster, servers, revision, saved: time };
  } catch { /* as below */ }
  throw new Error("it is corrupt: its keys or its time are invalid");
}

/**
 * @param {any} line
 * @param {number} layer
 */
function valueOf(line, layer) {
  const text = line.value ?? line.base64, stored = storedOf(line) ?? "";
  const isText = typeof text === "string" && !/\p{Cs}/u.test(text);
  if (!isText || "value" in line === "base64" in line || !isRevision(line.revision)) throw new Error();
  const { type = "string", spelling = "plain" } = line;
  if (!types.includes(type) || typeof spelling !== "string" || !spellings.test(spelling)) throw new Error();
  return withForm({ stored, revision: line.revision, layer, checksum: 0 }, line);
}

/** @param {any} number */
function isRevision(number) {
  return Number.isInteger(number) && number >= 0 && number <= 2 ** 64;
}

/**
 * @param {boolean} isRegular
 * @param {number} size
 */
function check(isRegular, size) {
  if (!isRegular) throw new Error("it is not a regular file");
  if (size > maxBytes) throw new Error(`it is larger than ${maxBytes >> 20} MiB`);
}
