// The patterns of a mirror, and how their keys merge. docs/layers.md has the rules that all clients share.

import { canonical, checkPattern, decode, keyOf } from "./encoding.js";

/** @typedef {import("./encoding.js").Stored} Stored */
/** @typedef {{stored: Stored, revision: number, layer: number, checksum: number}} Value */

/**
 * The keys and values of a mirror. storedKey returns the key that provides a name, such as shop.db.port for db.port.
 * @typedef {Map<string, any> & {storedKey(name: string): string}} State
 */

const maxLayers = 16;
const wildcards = new Map([["*", "[^.]+"], [">", ".+"]]); // as regular expressions

/**
 * Translates between stored keys, which is all that a mirror keeps, and the names that the application sees.
 *
 * In a list of patterns, a name lacks its pattern's prefix, and the last layer with that name provides it. With a string,
 * the names are the stored keys.
 */
export class Layers {
  #merges;
  #prefixes;
  #expressions;

  /** @param {string | readonly string[]} match */
  constructor(match) {
    this.#merges = Array.isArray(match);
    this.patterns = Array.from(Array.isArray(match) ? match : [match], checkPattern);
    if (this.#merges) check(this.patterns);
    this.#prefixes = this.patterns.map(pattern => (this.#merges ? prefixOf(pattern) : ""));
    this.#expressions = this.patterns.map(expressionOf);
  }

  toString() {
    return this.patterns.join(" ");
  }

  /**
   * Returns the index of the pattern that matches a key in subject form, or throws.
   * @param {string} subject
   */
  layerOf(subject) {
    const plain = canonical(subject), layer = this.#expressions.findIndex(expression => expression.test(plain));
    if (layer < 0) throw new Error(`the key ${subject} does not match ${this}`);
    return layer;
  }

  /**
   * Returns the value of a name.
   * @param {Map<string, Value>} values
   * @param {string} name
   */
  find(values, name) {
    if (!this.#merges) return values.get(name);
    for (let layer = this.#prefixes.length - 1; layer >= 0; layer--) {
      const value = values.get(this.#prefixes[layer] + name);
      if (value?.layer === layer) return value; // layers with a * may share a prefix
    }
  }

  /**
   * @param {Map<string, Value>} values
   * @param {string} name
   */
  storedKey(values, name) {
    const value = this.find(values, name);
    return value ? this.#prefixes[value.layer] + name : name;
  }

  /**
   * @param {string} key
   * @param {Value} value
   */
  nameOf(key, { layer }) {
    return key.slice(this.#prefixes[layer].length);
  }

  /**
   * Reports whether the application sees a stored key.
   * @param {Map<string, Value>} values
   * @param {string} key
   */
  shows(values, key) {
    const value = values.get(key);
    return value !== undefined && this.find(values, this.nameOf(key, value))?.layer === value.layer;
  }

  /**
   * Returns the patterns of a list that match no key.
   * @param {Map<string, Value>} values
   */
  emptyLayers(values) {
    if (!this.#merges) return [];
    const used = new Set(Array.from(values.values(), ({ layer }) => layer));
    return this.patterns.filter((_, layer) => !used.has(layer));
  }

  /**
   * Returns the values by name. The result may be the argument itself.
   * @param {Map<string, Value>} values
   */
  merge(values) {
    if (!this.#merges) return values;
    /** @type {Map<string, Value>} */
    const merged = new Map();
    for (const [key, value] of values) {
      const name = this.nameOf(key, value);
      if (value.layer >= (merged.get(name)?.layer ?? 0)) merged.set(name, value);
    }
    return merged;
  }

  /**
   * Returns the state for the application. It is not of a subclass, so it equals a Map with the same entries.
   * @param {Map<string, Value>} values
   * @param {boolean} typed
   */
  decode(values, typed) {
    const state = new Map(), keys = new Map();
    for (const [name, { stored, layer }] of this.merge(values)) {
      state.set(name, decode(stored, typed));
      if (this.#merges) keys.set(name, this.#prefixes[layer] + name);
    }
    const storedKey = (/** @type {string} */ name) => keys.get(name) ?? name;
    return /** @type {State} */ (Object.defineProperty(state, "storedKey", { value: storedKey }));
  }
}

/** @param {string[]} patterns */
function check(patterns) {
  if (patterns.length === 0) throw new TypeError('the list of patterns is empty; pass at least one, such as "app.>"');
  if (patterns.length > maxLayers) {
    throw new TypeError(`there are ${patterns.length} patterns, and the limit is ${maxLayers}; combine some with a wildcard`);
  }
  for (const [i, pattern] of patterns.entries()) {
    if (!pattern.split(".").some(token => wildcards.has(token))) {
      throw new TypeError(`"${pattern}" is a single key; a layer is a pattern such as "${pattern || "app"}.>"`);
    }
    const earlier = patterns.slice(0, i).find(other => overlap(canonical(other).split("."), canonical(pattern).split(".")));
    if (earlier) throw new TypeError(`"${earlier}" and "${pattern}" overlap; drop or narrow one, so that no key matches both`);
  }
}

/**
 * @param {string[]} a
 * @param {string[]} b
 */
function overlap(a, b) {
  for (let i = 0; i < Math.min(a.length, b.length); i++) {
    if (a[i] === ">" || b[i] === ">") return true;
    if (a[i] !== b[i] && a[i] !== "*" && b[i] !== "*") return false;
  }
  return a.length === b.length;
}

/** @param {string} pattern */
function prefixOf(pattern) {
  const tokens = canonical(pattern).split(".");
  return keyOf({ key: [...tokens.slice(0, tokens.findIndex(token => wildcards.has(token))), ""].join(".") });
}

/** @param {string} pattern */
function expressionOf(pattern) {
  const tokens = canonical(pattern).split(".").map(token => wildcards.get(token) ?? token.replace(/\W/g, "\\$&"));
  return new RegExp(`^${tokens.join("\\.")}$`, "s");
}
