// Opens sealed values just before the application gets them, so that cache files and reports hold no clear text.

import { same, subjectForm } from "./encoding.js";
import { mayBeMap, sealedPrefix } from "./layers.js";
import { decode } from "./values.js";

/** @typedef {import("./encoding.js").Stored} Stored */
/** @typedef {import("./layers.js").Value} Value */
/** @typedef {(key: string, value: string) => Stored | Promise<Stored>} OpenSealed */

/**
 * Why a state was not applied.
 * @typedef {object} Rejection
 * @property {string} reason for stale and the report, which others can read
 * @property {string} logged
 * @property {string} [stack] is also logged
 */

const embedded = `${sealedPrefix}YWdlLWVuY3J5cHRpb24`; // with the start of an age file, which a mere mention lacks
const maxSuspects = 3; // keys that a rejection names
const onlyInLog = "the reason is only in the consumer's log, because it may quote a sealed value";

/**
 * Reports whether a value is sealed, or contains one that is, as a list or a URL may.
 * @param {Stored} stored
 */
export function holdsSealed(stored) {
  const text = textOf(stored);
  return text.startsWith(sealedPrefix) || text.includes(embedded);
}

/** Opens successive states, and passes only new values to the application's function. */
export class Opener {
  /** @type {Rejection | undefined} of the last state */
  failure;

  #layers;
  #openSealed;
  /** @type {Map<string, {sealed: Stored, clear: Stored}>} of the last state, by key */
  #results = new Map();

  /**
   * @param {import("./layers.js").Layers} layers
   * @param {OpenSealed | undefined} openSealed
   */
  constructor(layers, openSealed) {
    if (openSealed !== undefined && typeof openSealed !== "function") {
      throw new TypeError("openSealed is not a function; pass one that accepts a key and its sealed value");
    }
    this.#layers = layers;
    this.#openSealed = openSealed;
  }

  /**
   * Returns a state in clear text, apart from overridden keys. If that is impossible, it sets failure.
   * @param {Map<string, Value>} values
   */
  async open(values) {
    const earlier = this.#results;
    this.#results = new Map();
    this.failure = undefined;
    let opened = values;
    for (const [key, value] of values) {
      if (!holdsSealed(value.stored) || !this.#layers.shows(values, key)) continue;
      const known = earlier.get(key);
      let clear = same(known?.sealed, value.stored) ? known?.clear : undefined;
      if (clear === undefined && !this.failure) clear = await this.#openValue(key, value.stored);
      if (clear === undefined) continue;
      this.#results.set(key, { sealed: value.stored, clear });
      if (same(clear, value.stored)) continue;
      if (opened === values) opened = new Map(values);
      opened.set(key, { ...value, stored: clear, type: "string", openedMap: mayBeMap(clear, value.type) });
    }
    return opened;
  }

  /**
   * Returns the rejection for an error of apply with the last state, in which some keys have changed. Masking is enough only
   * for the log: it misses parts of values, and would let a writer test guesses.
   * @param {any} error
   * @param {string[]} changed
   * @returns {Rejection}
   */
  explain(error, changed) {
    let text = describe(error);
    const opened = [...this.#results.values()].filter(({ sealed, clear }) => !same(sealed, clear));
    if (opened.length === 0) return { reason: text, logged: text, stack: error?.stack };
    const secrets = opened.map(({ clear }) => textOf(clear).trim()).filter(Boolean);
    for (const secret of secrets.sort((a, b) => b.length - a.length)) { // one may contain another
      text = text.replaceAll(secret, "[sealed]").replaceAll(JSON.stringify(secret).slice(1, -1), "[sealed]");
    }
    const keys = changed.map(subjectForm).sort();
    const more = keys.length > maxSuspects ? ` and ${keys.length - maxSuspects} more` : "";
    const suspects = keys.length > 0 ? `changed keys: ${keys.slice(0, maxSuspects).join(", ")}${more}; ` : "";
    return { reason: suspects + onlyInLog, logged: suspects + text };
  }

  /**
   * @param {string} key
   * @param {Stored} stored
   */
  async #openValue(key, stored) {
    const subject = `cannot open the sealed value of ${subjectForm(key)}`, openSealed = this.#openSealed;
    if (!openSealed) {
      const reason = `${subject}; pass openSealed to the mirror`;
      this.failure = { reason, logged: reason };
      return;
    }
    try {
      const clear = await openSealed(key, textOf(stored));
      if (typeof clear === "string") return clear;
      if (clear instanceof Uint8Array) return new Uint8Array(clear); // a Buffer's slice would not be a copy
      throw new TypeError(`openSealed returned ${typeof clear}; return a string or bytes`);
    } catch (error) {
      this.failure = { reason: `${subject}; ${onlyInLog}`, logged: `${subject}: ${describe(error)}` };
    }
  }
}

/**
 * @param {Stored} stored
 * @returns {string}
 */
function textOf(stored) {
  return decode(stored, false);
}

/** @param {any} error */
function describe(error) {
  return String(error?.message || error);
}
