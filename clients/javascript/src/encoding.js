// Keys, values and durations as the HTTP API represents them.
// In a key, a byte that is not UTF-8 is half a surrogate pair: 0xFF is "\udcff".

/** @typedef {string | Uint8Array} Stored A value as it is stored: a string, or bytes if it may not be UTF-8. */

const escapedSpace = /%C2%A0|%E1%9A%80|%E2%80%(?:8[0-9A]|A[89F])|%E2%81%9F|%E3%80%80|%EF%BB%BF/g;

/** @type {Record<string, number>} */
const milliseconds = { h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

/**
 * Escapes a key or a prefix for use in a pattern: "a b" becomes "a%20b". Methods that take a key need no escaping.
 * @param {string} key
 */
export function subjectForm(key) {
  if (typeof key !== "string") throw new TypeError(`the key is ${key}; pass a string`);
  return key
    .replace(/[\p{Cc} %*>]/gu, c => (c === "*" ? "%2A" : encodeURIComponent(c)))
    .replace(/[\udc80-\udcff]/gu, c => "%" + (c.charCodeAt(0) - 0xdc00).toString(16).toUpperCase())
    .replace(/^\.|\.\.|\.$/g, dots => dots.slice(0, -1) + "%2E");
}

/**
 * Escapes a key for a URL.
 * @param {string} key
 */
export function pathForm(key) {
  if (key === "." || key === "..") throw new TypeError(`fetch removes the key "${key}" from a URL; use batch or list`);
  return encodeURIComponent(subjectForm(key)).replaceAll("%25", "%");
}

/**
 * Unescapes non-ASCII whitespace, which is all that a pattern or a subject form can spell in two ways.
 * @param {string} pattern
 */
export function canonical(pattern) {
  return pattern.includes("%") ? pattern.replace(escapedSpace, decodeURIComponent) : pattern;
}

/** @param {unknown} match */
export function checkPattern(match) {
  if (typeof match === "string") return match;
  throw new TypeError(`the pattern is of type ${typeof match}; pass one string, such as "app.>"`);
}

/**
 * Returns the key of a list entry or event.
 * @param {{key: string}} line
 */
export function keyOf({ key }) {
  if (!key.includes("%")) return key;
  return key.replace(/%C2%[89AB].|%../g, part => {
    try {
      return decodeURIComponent(part);
    } catch { // not UTF-8
      return String.fromCharCode(0xdc00 + parseInt(part.slice(1), 16));
    }
  });
}

/**
 * Returns the value of a list entry or event, or undefined for a deletion.
 * @param {{value?: string, base64?: string}} line
 * @returns {Stored | undefined}
 */
export function storedOf({ value, base64 }) {
  return base64 === undefined ? value : Uint8Array.from(atob(base64), c => c.charCodeAt(0));
}

/** @param {Stored} stored */
export function toBytes(stored) {
  return typeof stored === "string" ? new TextEncoder().encode(stored) : stored;
}

/**
 * @param {Stored | undefined} a
 * @param {Stored | undefined} b
 */
export function same(a, b) {
  if (!(a instanceof Uint8Array && b instanceof Uint8Array)) return a === b;
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}

/**
 * Returns a string with a character for each byte, as btoa and headers require.
 * @param {Stored} stored
 */
export function toBinary(stored) {
  return Array.from(toBytes(stored), byte => String.fromCharCode(byte)).join("");
}

/** @param {Stored} stored */
export function toBase64(stored) {
  return btoa(toBinary(stored));
}

/**
 * Converts a duration such as 1m30.5s to milliseconds.
 * @param {string | null | undefined} text
 */
export function parseDuration(text) {
  if (!text) return undefined;
  return [...text.matchAll(/([\d.]+)([^\d.]+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * (milliseconds[unit] ?? 0), 0);
}
