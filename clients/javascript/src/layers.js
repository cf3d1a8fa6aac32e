// The patterns of a mirror, and how their keys merge. docs/reference/clients.md has the rules for all clients.

import { canonical, checkPattern, keyOf, same } from "./encoding.js";
import { decode } from "./values.js";

/** @typedef {import("./encoding.js").Stored} Stored */

/**
 * The type of a value, and the spelling of its key, which lists the dots that are inside a name, from the end. A blank is
 * a null that its file did not spell out. An opened map was sealed, so it is a string, but layers treat it as a map.
 * @typedef {{type?: import("./values.js").Type, spelling?: string, blank?: boolean, openedMap?: boolean}} Form
 */

/** @typedef {{stored: Stored, revision: number, layer: number, checksum: number} & Form} Value */

/**
 * The keys and values of a mirror. storedKey returns the key that provides a name, such as shop.db.port for db.port.
 * @typedef {Map<string, any> & {storedKey(name: string): string}} State
 */

export const sealedPrefix = "watchcast-sealed:";

const maxLayers = 16;
const nullText = /^([ \t\r\n]*null[ \t\r\n]*)?$/; // of type json
const emptyMap = /^[ \t\r\n]*\{[ \t\r\n]*\}[ \t\r\n]*$/;
const wildcards = new Map([["*", "[^.]+"], [">", ".+"]]); // as regular expressions

/**
 * Translates between stored keys, which is all that a mirror keeps, and the names that the application sees.
 *
 * In a list of patterns, a name lacks its pattern's prefix, and the last layer with that name provides it. With a string,
 * the names are the stored keys. A null of type json also removes what earlier layers have under it. A blank changes
 * nothing over an earlier value or map, and neither does {} over a map.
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
    /** @type {Value | undefined} */
    let found;
    for (let layer = 0; layer < this.#prefixes.length; layer++) {
      if (found && this.#removes(values, layer, name, found)) found = undefined;
      const value = this.#get(values, layer, name);
      if (!value || found && yields(value, found)) continue;
      if (!(layer > 0 && isEmpty(value) && this.#hasMap(values, layer, name))) found = over(value, found);
    }
    return found;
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
    const hasRemovals = [...values.values()].some(value => value.layer > 0 && isRemoval(value));
    for (const [key, value] of values) {
      const name = this.nameOf(key, value), mayBeHidden = hasRemovals || merged.has(name) || isEmpty(value);
      const found = mayBeHidden ? this.find(values, name) : value;
      if (found) merged.set(name, found);
    }
    return merged;
  }

  /**
   * Returns the names that some changes may affect, in which undefined is a deletion.
   * @param {Map<string, Value>} values
   * @param {Map<string, Value | undefined>} changes
   */
  affected(values, changes) {
    const mayRemove = this.#merges && [...changes].some(([key, value]) => isRemoval(value) || isRemoval(values.get(key)));
    const names = [...changes, ...mayRemove ? values : []].flatMap(([key, value = values.get(key)]) => (
      value ? this.nameOf(key, value) : []
    ));
    return this.#merges ? [...new Set(names.concat(names.flatMap(parentsOf)))] : names; // a blank or {} depends on its keys
  }

  /**
   * Returns the state for the application. It is not of a subclass, so it equals a Map with the same entries.
   * @param {Map<string, Value>} values
   * @param {boolean} typed
   */
  decode(values, typed) {
    const state = new Map(), keys = new Map();
    for (const [name, { stored, type, layer }] of this.merge(values)) {
      state.set(name, decode(stored, typed, type));
      if (this.#merges) keys.set(name, this.#prefixes[layer] + name);
    }
    const storedKey = (/** @type {string} */ name) => keys.get(name) ?? name;
    return /** @type {State} */ (Object.defineProperty(state, "storedKey", { value: storedKey }));
  }

  /**
   * @param {Map<string, Value>} values
   * @param {number} layer
   * @param {string} name
   */
  #get(values, layer, name) {
    const value = values.get(this.#prefixes[layer] + name);
    return value?.layer === layer ? value : undefined; // layers with a * may share a prefix
  }

  /**
   * Reports whether a layer removes a name that an earlier one has with this form.
   * @param {Map<string, Value>} values
   * @param {number} layer
   * @param {string} name
   * @param {Form} form
   */
  #removes(values, layer, name, form) {
    return parentsOf(name).some((parent, i) => isRemoval(this.#get(values, layer, parent)) && !isInnerDot(form, i + 1));
  }

  /**
   * Reports whether an earlier layer has a key inside a name that no layer up to this one removes.
   * @param {Map<string, Value>} values
   * @param {number} layer
   * @param {string} name
   */
  #hasMap(values, layer, name) {
    const starts = this.#prefixes.map(prefix => `${prefix}${name}.`);
    for (const [key, value] of values) {
      if (value.layer >= layer || !key.startsWith(starts[value.layer])) continue;
      const inner = this.nameOf(key, value);
      let remains = !isInnerDot(value, parentsOf(inner).indexOf(name) + 1);
      for (let later = value.layer + 1; remains && later <= layer; later++) remains = !this.#removes(values, later, inner, value);
      if (remains) return true;
    }
    return false;
  }
}

/**
 * Returns a value with a form. Only a value that has one spends memory on it.
 * @param {Value} value
 * @param {Form} form
 * @returns {Value}
 */
export function withForm(value, { type, spelling, blank }) {
  return type || spelling ? { ...value, type, spelling, blank: blank === true || undefined } : value;
}

/**
 * Reports whether there is no change between two values.
 * @param {Value | undefined} a
 * @param {Value | undefined} b
 */
export function sameContent(a, b) {
  return same(a?.stored, b?.stored) && a?.type === b?.type && a?.spelling === b?.spelling && a?.blank === b?.blank;
}

/**
 * Takes what the form of a value lacks from an overridden one, as a put does. Quotes mean a string without a type.
 * @param {Value} value
 * @param {Value | undefined} below
 */
function over(value, below) {
  if (!below?.type && !below?.spelling) return value;
  const isQuoted = /^".*"$/s.test(decode(value.stored, false));
  const type = value.type ?? (isQuoted || isNull(below) ? undefined : below.type);
  return withForm(value, { type, spelling: value.spelling ?? below.spelling, blank: value.blank });
}

/** @param {Value | undefined} value */
function isNull(value) {
  return value?.type === "json" && nullText.test(decode(value.stored, false));
}

/** @param {Value | undefined} value */
function isRemoval(value) {
  return isNull(value) && !value?.blank;
}

/**
 * Reports whether a value is a blank, or {} of type json.
 * @param {Value} value
 */
function isEmpty(value) {
  return value.blank || value.type === "json" && emptyMap.test(decode(value.stored, false));
}

/**
 * Reports whether a value leaves the one below it in place: it is a blank, or {} over a JSON map.
 * @param {Value} value
 * @param {Value} below
 */
function yields(value, below) {
  return isEmpty(value) && (value.blank || below.openedMap || mayBeMap(below.stored, below.type));
}

/**
 * Reports whether a value is a JSON map, or is sealed and may open to one.
 * @param {Stored} stored
 * @param {Form["type"]} type
 * @returns {boolean}
 */
export function mayBeMap(stored, type) {
  if (type !== "string" && decode(stored, false).startsWith(sealedPrefix)) return true;
  const value = decode(stored, true, type);
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * @param {Form} form
 * @param {number} dot
 */
function isInnerDot({ spelling = "" }, dot) {
  return spelling.split(",").includes(String(dot));
}

/**
 * Returns what precedes each dot of a name, from the last.
 * @param {string} name
 */
function parentsOf(name) {
  const parents = [];
  while (name.includes(".")) parents.push(name = name.slice(0, name.lastIndexOf(".")));
  return parents;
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
