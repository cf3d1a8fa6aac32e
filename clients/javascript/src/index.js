// Client for Watchcast, over its HTTP API, for Node.js and browsers. Times are in milliseconds.

export { Client } from "./client.js";
export {
  BadRequest, Conflict, Forbidden, Gone, LockLost, NotFound, QuotaExceeded, TooLarge, Unauthorized, Unavailable,
  UnknownOutcome, WatchcastError,
} from "./errors.js";
export { Hold, Lock } from "./lease.js";
export { Mirror } from "./mirror.js";

/** @typedef {import("./nodes.js").Options} Options */
/** @typedef {import("./store.js").Entry} Entry */
/** @typedef {import("./store.js").Operation} Operation */
/** @typedef {import("./store.js").Version} Version */
