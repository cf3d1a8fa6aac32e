// An error class for each outcome. A failed write has changed nothing, except after UnknownOutcome.

/** Base class of all outcomes. */
export class WatchcastError extends Error {
  name = this.constructor.name;
  /** The HTTP status, or 0 if no response caused the error. */
  status = 0;
}

/** A key, pattern or operation is malformed. */
export class BadRequest extends WatchcastError {}
/** The node does not accept the token or password. */
export class Unauthorized extends WatchcastError {}
/** The user lacks a permission. */
export class Forbidden extends WatchcastError {}
/** The key does not exist. */
export class NotFound extends WatchcastError {}
/** A key is not at the required revision. */
export class Conflict extends WatchcastError {}
/** History is off, or does not reach back that far. */
export class Gone extends WatchcastError {}
/** A key, value or batch exceeds its limit. */
export class TooLarge extends WatchcastError {}
/** The store is full, or a prefix has reached its quota. */
export class QuotaExceeded extends WatchcastError {}
/** No node served the request in time. */
export class Unavailable extends WatchcastError {}
/** A mirror does not show the awaited revision, because apply has rejected it. */
export class Rejected extends Unavailable {}
/** No node confirmed the write in time, but it may have been applied. */
export class UnknownOutcome extends WatchcastError {}
/** Another process holds the lock. */
export class LockHeld extends WatchcastError {}
/** The lock was not renewed in time, or its key was deleted or overwritten. */
export class LockLost extends WatchcastError {}

/** @typedef {Record<number, typeof WatchcastError>} Kinds */

/** @type {Kinds} A proxy may send these on purpose, for example if it checks logins or limits the size of requests. */
const rejections = { 400: BadRequest, 401: Unauthorized, 403: Forbidden, 413: TooLarge, 414: TooLarge, 431: TooLarge };
/** @type {Kinds} */
const outages = { 429: Unavailable, 503: Unavailable, 502: UnknownOutcome, 504: UnknownOutcome };
/** @type {Kinds} */
const verdicts = { 404: NotFound, 409: Conflict, 410: Gone, 412: Conflict, 507: QuotaExceeded };
const remembered = [404, 409, 412];

/** The status of an attempt of a write that was outside its window, and changed nothing. */
export const late = 428;

const proxyErrors = new WeakSet();

/**
 * Returns the error for a response from a node, or from a proxy, whose response says nothing about a key.
 * @param {string} url
 * @param {number} status
 * @param {string} body
 * @param {string} [secret] is removed from a proxy's error page, which may repeat the request's headers
 */
export function fromResponse(url, status, body, secret, hint = "") {
  const text = nodeError(body);
  let Kind = rejections[status] ?? outages[status];
  if (text === undefined) Kind ??= status >= 300 && status < 500 ? WatchcastError : UnknownOutcome;
  else Kind ??= status === late ? Unavailable : verdicts[status] ?? WatchcastError;
  if (secret) body = body.split(secret).join("***");
  // The target of a redirect is not quoted, because that of a login page may contain a secret.
  if (status >= 300 && status < 400) body = "the URL redirects; pass the URL that it leads to";
  const error = new Kind(`${redact(url)}: ${status} ${text ?? body.slice(0, 300).trim().replace(/\s+/g, " ")}${hint}`);
  if (text === undefined) proxyErrors.add(error);
  return Object.assign(error, { status });
}

/**
 * Returns the text of a node's error, or undefined if the request did not reach a node's API.
 * @param {string} body
 */
function nodeError(body) {
  try {
    const { code, error } = JSON.parse(body);
    if (typeof code !== "string" || typeof error !== "string") return undefined;
    return error.startsWith("there is nothing at ") ? undefined : error; // a proxy has not removed its path prefix
  } catch {
    return undefined;
  }
}

/** @param {any} error */
export function isFromProxy(error) {
  return proxyErrors.has(error);
}

/**
 * Reports whether an error is the store's outcome for a request ID. Any other rejection is only of one attempt.
 * @param {any} error
 */
export function isRemembered(error) {
  return remembered.includes(error.status) && !isFromProxy(error);
}

/**
 * Reports whether the same request may succeed later.
 * @param {any} error
 */
export function isOutage(error) {
  return error instanceof Unavailable || error instanceof UnknownOutcome || (isFromProxy(error) && !rejections[error.status]);
}

/**
 * Explains a failed attempt at a node. Node.js hides the reason of a failed fetch in its cause.
 * @param {string} url
 * @param {any} error
 * @returns {string}
 */
export function describe(url, error) {
  if (error instanceof WatchcastError) return error.message;
  return `${redact(url)}: ${error.cause?.message || error.cause?.code || error.message}`;
}

/**
 * Hides what precedes an at sign. That may be part of a path, or else a password that contains a slash.
 * @param {string} url
 */
export function redact(url) {
  return url.replace(/\/\/.*@/s, "//***@");
}

/**
 * Returns an object that has only known options. A misspelled one, or a value in place of the object, would otherwise
 * drop a condition or a TTL silently.
 * @template {object} T
 * @param {T} options
 * @param {string[]} known
 */
export function checkOptions(options, known) {
  const kind = Object.prototype.toString.call(options).slice(8, -1); // the value itself may be a token
  if (kind !== "Object") {
    throw new TypeError(`the options are of type ${kind}; pass an object such as { ${known[0]}: … }`);
  }
  for (const name in options) {
    if (!known.includes(name)) throw new TypeError(`there is no option "${name}" here; check its spelling`);
  }
  return options;
}
